// Keeps the job form, its YAML and the preview in sync while the user types. Without JavaScript, a button does that.
import {$} from './frame.js';

const DEBOUNCE_MS = 250;
const form = $('.editor');
let timer, lastEdited, latestRequest = 0;

// The control that the user sees. A checkbox follows a hidden input of the same name, which is sent if it is unchecked.
const control = (parent, name) => [...parent.querySelectorAll(`[name="${CSS.escape(name)}"]`)].at(-1);
const valueOf = field => field.type === 'checkbox' ? String(field.checked) : field.value;

function setValue(field, value) {
  if (field.type === 'checkbox') field.checked = value === 'true';
  else field.value = value;
}

// A list of checkboxes with one name.
const picks = (parent, name) => parent.querySelector(`[id="picks-${CSS.escape(name)}"]`);
const checked = list => [...list.querySelectorAll(':checked')].map(box => box.value).sort().join('\n');

function updateControl(field, fresh) {
  const value = valueOf(field), freshValue = valueOf(fresh);
  const isCleared = field === lastEdited && !field.options && !value.trim();
  const hasChanged = freshValue !== value && freshValue !== value.trim() && !isCleared;
  if (fresh.options && (hasChanged || field.textContent !== fresh.textContent)) field.innerHTML = fresh.innerHTML;
  if (hasChanged) setValue(field, freshValue);
  field.ariaInvalid = fresh.ariaInvalid;
  field.required = fresh.required;
}

function update(page) {
  const editor = $('.editor', page);
  $('#preview').innerHTML = $('#preview', page).innerHTML;
  for (const name of new Set(new FormData(editor).keys())) {
    const field = control(form, name), list = picks(form, name), freshList = picks(editor, name);
    if (!field || !list !== !freshList) continue; // the agent was upgraded, or the list has become too long
    if (!list) updateControl(field, control(editor, name));
    else if (checked(list) !== checked(freshList)) list.replaceWith(freshList);
    const about = page.getElementById(`about-${name}`);
    document.getElementById(`about-${name}`)?.replaceWith(about);
    if (about?.matches('.wrong')) {
      for (const group of form.querySelectorAll('details')) group.open ||= group.contains(about);
    }
  }
  const summaries = editor.querySelectorAll('.in-use');
  form.querySelectorAll('.in-use').forEach((summary, at) => summary.textContent = summaries[at]?.textContent);
}

async function check() {
  const request = ++latestRequest, body = new URLSearchParams(new FormData(form));
  body.set('do', 'check');
  const response = await fetch(location.href, {method: 'POST', headers: {Accept: 'text/html'}, body}).catch(() => null);
  if (!response?.ok || response.redirected) return; // a redirect means that the session has expired
  const page = new DOMParser().parseFromString(await response.text().catch(() => ''), 'text/html');
  if (request === latestRequest && $('.editor', page)) update(page);
}

$('[data-check]').hidden = true;

form.addEventListener('input', event => {
  form.noValidate = form.elements.executor.value === 'monitor'; // a hidden required input would block the form
  lastEdited = event.target;
  const {preset, schedule, where} = form.elements;
  if (lastEdited === preset && preset.value) schedule.value = preset.value;
  if (lastEdited === schedule) preset.value = '';
  if (where.value === 'containers') $('#about-where').textContent = 'Asking the machines…';
  latestRequest++; // a pending response would overwrite this edit
  clearTimeout(timer);
  timer = setTimeout(check, DEBOUNCE_MS);
});

// Restore the input after the user had to sign in again. Otherwise propose the browser's time zone for a new job.
const storageKey = location.pathname + location.search, saved = sessionStorage.getItem(storageKey);
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone ?? 'UTC';
sessionStorage.removeItem(storageKey);
if (saved && document.referrer.includes('/ui/login')) {
  const values = new URLSearchParams(saved);
  for (const [name, value] of values) {
    const boxes = picks(form, name)?.querySelectorAll('[type=checkbox]');
    if (boxes) boxes.forEach(box => box.checked = values.getAll(name).includes(box.value));
    else if (name !== 'form_key' && control(form, name)) setValue(control(form, name), value);
  }
  check();
} else if ('proposeZone' in form.dataset && !form.elements.timezone.value && !/^(Etc\/)?(UTC|Unknown)$/.test(zone)) {
  form.elements.timezone.value = zone;
  check();
}
addEventListener('pagehide', () => sessionStorage.setItem(storageKey, new URLSearchParams(new FormData(form))));
