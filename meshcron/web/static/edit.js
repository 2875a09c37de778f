// While somebody types, the form of a job and its YAML write each other, and say what the job would do.
// Without this file a button does the same.
import {$} from './frame.js';

const PAUSE_MS = 250;
const form = $('.editor');
let timer, lastTyped, newest = 0;

async function check() {
  const asked = ++newest, body = new URLSearchParams(new FormData(form));
  body.set('do', 'check');
  const answer = await fetch(location.href, {method: 'POST', headers: {Accept: 'text/html'}, body}).catch(() => null);
  if (!answer?.ok || answer.redirected) return; // redirected: signed out
  const page = new DOMParser().parseFromString(await answer.text().catch(() => ''), 'text/html');
  if (asked !== newest || !$('.editor', page)) return;
  $('#preview').innerHTML = $('#preview', page).innerHTML;
  for (const fresh of page.querySelectorAll('.editor [name]:not(button)')) {
    const field = form.elements[fresh.name], about = `#about-${fresh.name}`;
    const isCleared = field === lastTyped && !field.value.trim();
    if (fresh.value !== field.value && fresh.value !== field.value.trim() && !isCleared) {
      if (fresh.options) field.innerHTML = fresh.innerHTML;
      field.value = fresh.value;
    }
    field.ariaInvalid = fresh.ariaInvalid;
    $(about)?.replaceWith($(about, page));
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

form.addEventListener('input', event => {
  lastTyped = event.target;
  newest++; // an answer that is on its way would overwrite this
  clearTimeout(timer);
  timer = setTimeout(check, PAUSE_MS);
});
