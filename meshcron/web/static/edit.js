// The form of a job says what the job would do while somebody types. Without this file a button does the same.
import {$} from './frame.js';

const PAUSE_MS = 250, LIVE = ['schedule', 'timezone', 'tags'];
const form = $('.editor');
let timer, newest = 0;

async function check() {
  const asked = ++newest, body = new URLSearchParams(new FormData(form));
  body.set('do', 'check');
  const answer = await fetch(location.href, {method: 'POST', headers: {Accept: 'text/html'}, body}).catch(() => null);
  if (!answer?.ok || answer.redirected || asked !== newest) return; // redirected: signed out
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
  $('#preview').innerHTML = $('#preview', page).innerHTML;
  for (const name of LIVE) {
    $(`#about-${name}`).replaceWith($(`#about-${name}`, page));
    form.elements[name].ariaInvalid = $(`[name=${name}]`, page).ariaInvalid;
  }
}
$('[data-check]').hidden = true;

// ---- Whoever has to sign in again finds here what he had typed.
const place = location.pathname + location.search, typed = sessionStorage.getItem(place);
sessionStorage.removeItem(place);
if (typed && document.referrer.includes('/ui/login')) {
  for (const [name, text] of new URLSearchParams(typed)) if (name !== 'form_key') form.elements[name].value = text;
  check();
}
addEventListener('pagehide', () => sessionStorage.setItem(place, new URLSearchParams(new FormData(form))));

form.addEventListener('input', () => {
  clearTimeout(timer);
  timer = setTimeout(check, PAUSE_MS);
});
