// Shared by all pages: live updates, the clock and keyboard shortcuts. Every page also works without this file.
import {interruptedUrl, restoreDrafts, startVisit} from './drafts.js';

export const $ = (selector, from = document) => from.querySelector(selector);
export const $$ = (selector, from = document) => [...from.querySelectorAll(selector)];

const ASK_MS = 2000, RENEW_MS = 15000, STALE_MS = 30000, REST_MS = 1000;
const SHARE = 30, REST_MAX_MS = 10000; // slow responses are requested less often, to spare a busy agent

// ---- The form key changes with each sign-in. A new page tells the other tabs, so that their forms stay valid.
const formKey = page => $('[name=form_key]', page)?.value;
function setFormKey(key) {
  if (key) for (const input of $$('[name=form_key]')) input.value = key;
}
const tabs = new BroadcastChannel(new URL('../..', import.meta.url).pathname);
if (document.body.dataset.state) tabs.postMessage(formKey(document)); // only if the user is signed in
tabs.addEventListener('message', event => {
  setFormKey(event.data);
  if ($('main.login [name=token]') && interruptedUrl()) location.replace(interruptedUrl());
});

// ---- Live updates: fetch the page again, and replace the parts that differ.
let heard = Date.now(), renewed = heard, took = 0; // the last response, the last full page, and its duration

const inUse = part => part.querySelector('details[open], [type=checkbox]:checked')
  || (part.contains(document.activeElement) && document.activeElement.matches('input, textarea, select'))
  || !getSelection().isCollapsed;

// What a control does, and to what. `data-key` replaces a target that changes with each run of a job.
const identity = control => {
  const form = control.closest('form'), fields = form && $$('[type=hidden]', form).map(input => [input.name, input.value]);
  const target = control.closest('[data-key]')?.dataset.key ?? control.getAttribute('href')
    ?? [form?.getAttribute('action'), fields];
  const action = control.matches('a') ? '' : control.value || control.dataset.key || control.textContent;
  return JSON.stringify([control.tagName, target, action]);
};

// The button of a card that the mouse is on. On a touch screen, :hover stays after a tap.
const pointed = () => matchMedia('(hover: hover)').matches ? $('.needs :is(button, .button):hover') : null;
let isHeld = false; // a part is out of date, because its update would have moved that button

function update(part, fresh, button) {
  const focused = document.activeElement, id = part.contains(focused) && identity(focused);
  const alike = within => $$('a, button, summary', within).filter(control => identity(control) === id);
  const at = id && alike(part).indexOf(focused), top = button?.getBoundingClientRect().top;
  restoreDrafts(fresh);
  part.replaceWith(fresh);
  const hasMoved = top !== button?.getBoundingClientRect().top;
  if (hasMoved) {
    fresh.replaceWith(part);
    isHeld = true;
  }
  if (!id) return;
  const found = alike(hasMoved ? part : fresh);
  (found[at] ?? found[0])?.focus();
}

export async function renew(anyway = true) {
  const asked = Date.now();
  let page, gone = false;
  try { // an unchanged page is sent only every RENEW_MS, to update times such as "3 min ago"
    const state = anyway || Date.now() - renewed > RENEW_MS ? '' : document.body.dataset.state;
    const response = await fetch(location.href, {headers: {Accept: 'text/html', 'X-Page-State': state}});
    if (response.redirected) return location.reload(); // signed out
    gone = response.status === 404; // for example a deleted job
    if (!response.ok) throw new Error(response.status);
    heard = Date.now();
    if (response.status === 200) {
      renewed = heard;
      page = new DOMParser().parseFromString(await response.text(), 'text/html');
      document.body.dataset.state = page.body.dataset.state;
      took = Date.now() - asked;
    }
  } catch { /* reported below if it persists */ }
  const stale = gone || Date.now() - heard > STALE_MS;
  document.body.classList.toggle('stale', stale);
  const status = gone ? 'No longer exists'
    : stale ? `No response since ${new Date(heard).toTimeString().slice(0, 8)}, retrying` : 'Live';
  for (const place of $$('[data-live]')) place.textContent = status;
  if (!page) return;
  setFormKey(formKey(page));
  document.title = page.title;
  $('link[rel=icon]').href = $('link[rel=icon]', page).href;
  const button = pointed();
  isHeld = false;
  for (const part of $$('[data-part]')) {
    const fresh = $(`[data-part="${part.dataset.part}"]`, page);
    if (!fresh || inUse(part) || fresh.outerHTML === part.outerHTML) continue;
    if (part.contains(button)) isHeld = true;
    else update(part, fresh, button);
  }
}
if ($('[data-live]')) {
  $('.live').hidden = false;
  for (const place of $$('[data-live]')) place.textContent = 'Live';
  // The agent sends an event for each change. Without events, the page polls every two seconds. A hidden page does
  // neither, because a browser opens only six connections to an agent.
  let events, timer = 0, whole = false, last = 0;
  const soon = anyway => {
    whole ||= anyway;
    timer ||= setTimeout(() => {
      renew(whole);
      [timer, whole, last] = [0, false, Date.now()];
    }, Math.max(0, last + Math.min(REST_MAX_MS, Math.max(REST_MS, SHARE * took)) - Date.now()));
  };
  const watch = () => {
    events?.close();
    events = null;
    if (document.hidden || !('events' in document.body.dataset)) return;
    events = new EventSource(new URL('../../../v1/events', import.meta.url)); // keeps a path prefix
    for (const kind of ['job', 'run', 'leader']) events.addEventListener(kind, () => soon(false));
    events.addEventListener('member', () => soon(true)); // the page state does not cover machines going offline
    events.addEventListener('open', () => soon(false)); // catches up on earlier changes
  };
  const isConnected = () => events?.readyState === EventSource.OPEN && Date.now() - heard < RENEW_MS;
  watch();
  setInterval(() => {
    const isReleased = isHeld && !pointed();
    if (!document.hidden && (isReleased || !isConnected())) soon(isReleased);
  }, ASK_MS);
  document.addEventListener('visibilitychange', () => { watch(); document.hidden || soon(true); });
}

// A reload would cancel a link that is still loading, so it waits. A download never leaves the page, so the wait ends.
const LOADING_MS = 10000;
let leftAt = -Infinity;
addEventListener('beforeunload', () => { leftAt = performance.now(); });
export function reloadIn(ms) {
  setTimeout(() => performance.now() - leftAt < LOADING_MS ? reloadIn(ms) : location.reload(), ms);
}
if ($('[data-soon]')) reloadIn(700); // a run that is about to start

// ---- The clock of the agent, which may differ from the browser's.
const clock = $('[data-clock]');
if (clock) {
  const [h, m, s] = clock.textContent.split(':').map(Number), began = performance.now();
  const two = n => String(n).padStart(2, '0');
  setInterval(() => {
    const now = (h * 3600 + m * 60 + s + Math.floor((performance.now() - began) / 1000)) % 86400;
    clock.textContent = [now / 3600, now % 3600 / 60, now % 60].map(n => two(Math.floor(n))).join(':');
  }, 1000);
}

// ---- Forms and menus: a double click submits only once, and a click outside a menu closes it.
document.addEventListener('submit', event => {
  if (event.target.method !== 'post' || event.submitter?.formMethod === 'dialog') return;
  if (event.target.dataset.sent) event.preventDefault();
  event.target.dataset.sent = 1;
  setTimeout(() => delete event.target.dataset.sent, 3000);
});
document.addEventListener('click', event => {
  for (const menu of $$('.menu[open]')) if (!menu.contains(event.target)) menu.open = false;
});

// ---- Import: propose the browser's time zone, unless the agent has a default.
const zoneInput = $('[data-browser-zone]'), zone = zoneInput && Intl.DateTimeFormat().resolvedOptions().timeZone;
if (zone && !zoneInput.value && !/^(Etc\/)?(UTC|Unknown)$/.test(zone)) zoneInput.value = zone;

// ---- Jobs: "Select all", and the number of selected jobs.
document.documentElement.classList.add('script');
function countSelected(form) {
  const all = $('[data-all]', form), boxes = $$('[name=pick]', form);
  const count = boxes.filter(box => box.checked).length;
  all.checked = count === boxes.length;
  all.indeterminate = count > 0 && !all.checked;
  $('output', form).textContent = count;
}
document.addEventListener('input', ({target}) => {
  const form = target.closest('form:has(.bulk)');
  if (!form) return;
  if (target.matches('[data-all]')) for (const box of $$('[name=pick]', form)) box.checked = target.checked;
  countSelected(form);
});

// ---- Restore the user's input. It replaces what was proposed above.
startVisit();
if ($('[name=pick]:checked')) countSelected($('form:has(.bulk)'));

// ---- Keys: "/" searches, "j" and "k" move through rows, Escape leaves a field.
document.addEventListener('keydown', event => {
  if (event.key === 'Enter' && event.target.matches('.menu input')) { // or the form's first button would be pressed
    event.preventDefault();
    $('button', event.target.closest('.menu')).click();
  }
  if (event.target.matches('input, textarea, select') || event.ctrlKey || event.metaKey || event.altKey) {
    if (event.key === 'Escape') event.target.blur();
    return;
  }
  if (event.key === '/' && $('[type=search]')) { $('[type=search]').focus(); event.preventDefault(); }
  const step = {j: 1, ArrowDown: 1, k: -1, ArrowUp: -1}[event.key], links = $$('[data-rows] .name a');
  if (step && links.length && (event.key.length === 1 || links.includes(document.activeElement))) {
    links[Math.max(0, Math.min(links.length - 1, links.indexOf(document.activeElement) + step))].focus();
    event.preventDefault();
  }
});
