// Keeps the input of each form with `data-draft` over Back, Forward, a reload, a duplicated tab and a new sign-in.
// DESIGN.md explains the rules. A draft belongs to one visit of a page, which is one entry of the tab's history.
const ROOT = new URL('../..', import.meta.url).pathname; // clusters can share a host behind a proxy
const VISITS_KEY = `${ROOT} visits`, SIGNED_OUT_KEY = `${ROOT} signed out`;
const VISITS_MAX = 20;
const here = location.pathname + location.search;
export const isPosted = 'posted' in document.body.dataset; // this page is the response to a form
const isRedirected = performance.getEntriesByType('navigation')[0]?.redirectCount > 0;

// A visit is {id, url, drafts, sent, isInterrupted}. The ID is its time. `drafts` has the values of each field of each
// form, by their names. `sent` names the form that was just submitted.
const visit = {id: history.state?.id ?? Date.now(), url: here, drafts: {}};

function read(key) {
  try {
    return JSON.parse(sessionStorage.getItem(key));
  } catch {
    return null; // the browser blocks storage
  }
}

function write(key, value) {
  try {
    sessionStorage.setItem(key, JSON.stringify(value));
  } catch { /* storage is blocked or full; the form still works */ }
}

const readVisits = () => read(VISITS_KEY) ?? [];

function storeVisit() {
  write(VISITS_KEY, [...readVisits().filter(other => other.id !== visit.id), visit].slice(-VISITS_MAX));
}

// The history entry gets a copy, because Firefox gives a duplicated tab no storage if that has more than 2 kB.
// This also turns the response to a POST into an ordinary entry, to which the browser returns without posting again.
function storeVisitInHistory() {
  storeVisit();
  try {
    history.replaceState(visit, '');
  } catch { /* too many calls within seconds; a later one catches up */ }
}

// ---- The fields of a form
const isWhole = form => 'whole' in form.dataset;
const isCheckbox = control => control.type === 'checkbox';
const controlsOf = form => [...form.querySelectorAll(':is(input, select, textarea)[name]:not([name=form_key])')];
const isSecret = control => control.type === 'password'
  || ('secret' in control.dataset && new RegExp(control.dataset.secret).test(control.value));

function isChanged(control) {
  if (isCheckbox(control)) return control.checked !== control.defaultChecked;
  if (!control.options) return control.value !== control.defaultValue;
  return control.selectedIndex !== Math.max(0, [...control.options].findIndex(option => option.defaultSelected));
}

// A draft has the fields that the user has changed. With `data-whole` it has all, including the hidden revision.
function updateDraft(form) {
  const controls = controlsOf(form), values = new FormData(form), earlier = visit.drafts[form.dataset.draft] ?? {};
  const kept = controls.filter(control => isWhole(form) || isChanged(control) || Object.hasOwn(earlier, control.name));
  const names = new Set(kept.filter(control => !isSecret(control)).map(control => control.name));
  visit.drafts[form.dataset.draft] = Object.fromEntries([...names].map(name => [name, values.getAll(name)]));
}

// A checkbox is found by its value, never by its position. Returns the values for which the page has no control.
function restoreField(controls, values) {
  if (controls.some(isCheckbox)) {
    for (const box of controls.filter(isCheckbox)) box.checked = values.includes(box.value);
    return values.filter(value => !controls.some(control => control.value === value));
  }
  const [control] = controls, [value] = values;
  if (!control || value === undefined) return values;
  // Keep a choice that is no longer offered, such as a removed machine: the default might run a job on all machines.
  if (control.options && ![...control.options].some(option => option.value === value)) control.add(new Option(value));
  control.value = value;
  return values.slice(1);
}

export const draftOf = form => visit.drafts[form.dataset.draft];

export function restoreDrafts(parent) {
  for (const form of parent.querySelectorAll('form[data-draft]')) {
    for (const [name, values] of Object.entries(draftOf(form) ?? {})) {
      const controls = controlsOf(form).filter(control => control.name === name);
      const left = restoreField(controls, values);
      if (isWhole(form)) {
        const inputs = left.map(value => Object.assign(document.createElement('input'), {type: 'hidden', name, value}));
        (controls[0]?.parentElement ?? form).append(...inputs);
      } else if (controls.some(isChanged)) {
        controls[0].closest('details:not(.menu)')?.setAttribute('open', '');
      }
    }
  }
}

// ---- From one page to the next

// The sign-in page has replaced a page with a draft, which the next visit of that URL takes over.
function awaitSignIn(visits) {
  const next = new URLSearchParams(location.search).get('next');
  const interrupted = next && visits.findLast(other => other.url.endsWith(next));
  if (interrupted) interrupted.isInterrupted = true;
}

export const interruptedUrl = () => readVisits().findLast(other => other.isInterrupted)?.url;

// A form that was accepted ends with a redirect. Otherwise the response may show the form again, with the input.
function followSubmission(sender) {
  const name = sender.sent, form = document.querySelector(`form[data-draft="${name}"]`);
  if (form && isPosted) return form;
  if (isRedirected) delete sender.drafts[name];
  return null;
}

export function startVisit() {
  const visits = readVisits(), sender = visits.find(other => other.sent);
  const isSignIn = Boolean(document.querySelector('main.login'));
  const isResponse = sender && sender.id !== visit.id && !isSignIn && document.referrer.endsWith(sender.url);
  const shownAgain = isResponse && followSubmission(sender);
  if (isSignIn) awaitSignIn(visits);
  // A form that got no response, as from a stopped agent: the browser's error page may have replaced its entry.
  if (sender && !isResponse && !isPosted && !isRedirected) sender.isInterrupted = true;
  const earlier = visits.find(other => other.id === visit.id)
    ?? (history.state?.id > read(SIGNED_OUT_KEY) ? history.state : null)
    ?? visits.findLast(other => other.isInterrupted && other.url === here);
  for (const other of visits) {
    delete other.sent;
    if (other.url === here && !isPosted) Object.assign(other, {url: '', isInterrupted: false}); // superseded by this visit
  }
  if (visits.length) write(VISITS_KEY, visits);
  if (shownAgain) {
    visit.drafts[shownAgain.dataset.draft] = sender.drafts[shownAgain.dataset.draft];
    updateDraft(shownAgain);
    storeVisitInHistory();
  } else if (earlier && !isSignIn) {
    visit.drafts = earlier.drafts;
    restoreDrafts(document);
    storeVisitInHistory();
  }
}

// These listen on the window, so they run after the scripts that change other fields.
addEventListener('input', ({target: {form}}) => {
  if (!form?.matches('[data-draft]')) return;
  delete visit.sent;
  updateDraft(form);
  storeVisitInHistory();
});
addEventListener('submit', ({target: form, submitter, defaultPrevented}) => {
  if (form.matches('[data-sign-out]')) {
    write(VISITS_KEY, []);
    write(SIGNED_OUT_KEY, Date.now()); // the copies in the history cannot be deleted, but are ignored
  }
  if (!form.matches('[data-draft]') || defaultPrevented || submitter?.formMethod === 'dialog') return;
  if (form.method === 'post') {
    visit.sent = form.dataset.draft;
    updateDraft(form);
  } else { // a filter: the next URL has its input
    delete visit.drafts[form.dataset.draft];
  }
  storeVisit();
});
