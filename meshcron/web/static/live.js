// Keeps the page current, or says that it is not. DESIGN.md explains the rules.
import {$, $$} from './dom.js';
import {isPosted} from './drafts.js';
import {hasSelectedText, isInUse, updateParts} from './parts.js';

const TICK_MS = 1000, POLL_MS = 2000, RENEW_MS = 15000;
const STALE_MS = 10000; // with RENEW_MS and the ticks, a page notices a dead or frozen agent within 30 s
const TIMEOUT_MS = 30000;
const REST_MS = 1000, SHARE = 30, REST_MAX_MS = 10000; // slow responses are requested less often, to spare a busy agent
const LOADING_MS = 10000;

export const formKey = page => $('[name=form_key]', page)?.value;
export function setFormKey(key) {
  if (key) for (const input of $$('[name=form_key]')) input.value = key;
}

const isLive = Boolean($('[data-live]')), isError = 'error' in document.body.dataset;
let latest = null, title = document.title; // the newest copy of the page
let heardAt = Date.now(), renewedAt = heardAt; // the last response, and the last one with a page
let unansweredSince = null, isGone = false;

// ---- Saying what is out of date
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text; // a screen reader announces each change
}
function showState() {
  const isStale = isGone || (unansweredSince !== null && Date.now() - unansweredSince > STALE_MS);
  const isHeld = Boolean($('.held'));
  const since = new Date(heardAt).toTimeString().slice(0, 8);
  document.body.classList.toggle('stale', isStale);
  document.title = isStale ? `Out of date: ${title}` : title;
  $('.no-contact').hidden = !isStale;
  $('.toast').hidden = isStale || !isHeld;
  if ($('.others')) $('.others').hidden = isGone;
  setText($('[data-contact]'), isGone ? 'What it shows was deleted or renamed.' : `No response since ${since}, retrying.`);
  setText($('[data-live]'), isStale ? 'Out of date' : isHeld ? 'Partly out of date' : 'Live');
}

// ---- Showing a newer copy

// A reload would cancel a link that is still loading, so it waits. A download never leaves the page, so the wait ends.
let leftAt = -Infinity;
addEventListener('beforeunload', () => { leftAt = performance.now(); });

const partNames = page => $$('[data-part]', page).map(part => part.dataset.part).join();

// What only a reload can update, if anything: a run's output, or a page that has gained or lost parts.
// The output of a machine that has gone offline stays, because the new page would have none.
function toReload() {
  if (isPosted) return null; // the response to a form is not the page at its URL
  if (isError ? !('error' in latest.body.dataset) : partNames(latest) !== partNames(document)) return $('main');
  const shown = $('.log')?.dataset, next = $('.log', latest)?.dataset;
  return shown && (next.execution !== shown.execution || (next.stage && next.stage !== shown.stage)) ? $('.log') : null;
}
function showLatest() {
  updateParts(latest);
  const outdated = toReload();
  for (const area of $$('main, .log')) area.classList.remove('held');
  if (!outdated) return;
  const isUsed = outdated.matches('.log') ? hasSelectedText(outdated) : isInUse(outdated);
  if (isUsed) outdated.classList.add('held');
  else if (performance.now() - leftAt > LOADING_MS && unansweredSince === null) location.reload();
}

// ---- Requests. Only one is open at a time, so an older page never replaces a newer one.
let isAsking = false, askedAt = 0, took = 0, timer = 0, wanted = null;

// The page at this URL, or null if it has not changed. An error from a proxy, or in place of the page, is no response.
async function fetchPage(isWhole) {
  const headers = {Accept: 'text/html', 'X-Page-State': isWhole ? '' : document.body.dataset.state};
  const response = await fetch(location.href, {headers, signal: AbortSignal.timeout(TIMEOUT_MS)});
  if (response.redirected) location.reload(); // signed out, or the run's record is deleted
  if (response.redirected || response.status === 204) return null;
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  isGone = response.status === 404 && !isError && !isPosted; // for example a deleted job
  if (!page.body.dataset.state || !(response.ok || isError || isPosted)) throw new Error(response.status);
  return page;
}

async function refresh() {
  const isWhole = wanted.isWhole || isGone || Date.now() - renewedAt >= RENEW_MS; // for times such as "3 min ago"
  [isAsking, askedAt, timer, wanted] = [true, Date.now(), 0, null];
  unansweredSince ??= askedAt;
  const page = await fetchPage(isWhole).catch(() => undefined);
  isAsking = false;
  if (page !== undefined) [heardAt, unansweredSince] = [Date.now(), null];
  if (wanted) refreshSoon();
  if (page) {
    [latest, renewedAt, took] = [page, heardAt, heardAt - askedAt];
    document.body.dataset.state = page.body.dataset.state;
    setFormKey(formKey(page));
    if (!isPosted) title = page.title;
    $('link[rel=icon]').href = $('link[rel=icon]', page).href;
    showLatest();
  }
  showState();
}

// `isWhole` asks for the page even if the state of the cluster is the same.
export function refreshSoon(isWhole = false) {
  wanted = {isWhole: isWhole || wanted?.isWhole};
  const rest = Math.min(REST_MAX_MS, Math.max(REST_MS, SHARE * took));
  if (isLive && !isAsking) timer ||= setTimeout(refresh, Math.max(0, askedAt + rest - Date.now()));
}

// ---- When to ask. A browser opens only six connections to an agent, so a page keeps at most one open, and a hidden
// page none. That is the stream of a run's output, or else the one on which the agent announces each change.
let events = null, watchedAt = 0;
function watch() {
  events?.close();
  [events, watchedAt] = [null, Date.now()];
  if (document.hidden || !('events' in document.body.dataset) || $('[data-follow]')) return;
  events = new EventSource(new URL('../../../v1/events', import.meta.url)); // keeps a path prefix
  for (const kind of ['open', 'job', 'run', 'leader']) events.addEventListener(kind, () => refreshSoon());
  events.addEventListener('member', () => refreshSoon(true));
}
function tick() {
  const isAnnounced = events?.readyState === EventSource.OPEN && unansweredSince === null;
  if (!isAsking && Date.now() - askedAt >= (isAnnounced || document.hidden ? RENEW_MS : POLL_MS)) refreshSoon();
  if (events?.readyState === EventSource.CLOSED && Date.now() - watchedAt > RENEW_MS) watch();
  if (latest && ($('.held') || toReload())) showLatest();
  showState();
}
if (isLive) {
  $('.live').hidden = false;
  showState();
  watch();
  setInterval(tick, TICK_MS);
  document.addEventListener('visibilitychange', () => { watch(); document.hidden || refreshSoon(true); });
}
