// The output of a run: search, line wrapping and live updates.
import {$, $$, reloadIn, renew} from './frame.js';

const log = $('.log'), box = $('pre', log), list = $('ol', box), query = new URLSearchParams(location.search);
for (const tool of $$('.tools [hidden]')) tool.hidden = false;
const follow = $('[name=follow]'), search = $('[type=search]', log), wrap = $('[name=wrap]');
const end = () => { box.scrollTop = box.scrollHeight; };

function remember(key, value) { // the URL holds the state
  value ? query.set(key, value) : query.delete(key);
  history.replaceState(null, '', `${location.pathname}${query.size ? `?${query}` : ''}${location.hash}`);
}

// ---- Terminal colours become classes, as on the server (ansi.py). Output is only ever inserted as text.
let classes = [];
function write(line, into) {
  const text = line.replace(/\r+$/, '').replace(/^.*\r/s, '');
  for (const [, codes, content] of text.matchAll(/(?:\x1b\[([\d;:]*)m|\x1b\[[ -?]*[@-~]?|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\x00-\x08\x0b-\x1a\x1c-\x1f\x7f])?([^\x00-\x08\x0b-\x1f\x7f]*)/g)) {
    const numbers = codes === undefined ? [] : codes.split(/[;:]/).map(Number);
    for (const n of numbers.includes(38) || numbers.includes(48) ? [] : numbers) {
      if (!n) classes = [];
      else if (n === 1 || n === 2 || n === 22) classes = [...classes.filter(c => c[0] === 'f'), ...(n === 22 ? [] : [n === 1 ? 'bold' : 'dim'])];
      else if (n === 39 || (n % 10 < 8 && (n - n % 10 === 30 || n - n % 10 === 90))) classes = [...classes.filter(c => c[0] !== 'f'), ...(n === 39 ? [] : [`f${n % 10}`])];
    }
    if (!content) continue;
    const span = document.createElement('span');
    span.textContent = content;
    span.className = classes.join(' ');
    into.append(span);
  }
}
function add(line) {
  const n = list.children.length + 1, item = document.createElement('li'), link = document.createElement('a'), text = document.createElement('span');
  item.id = `L${n}`;
  link.href = `#L${n}`;
  link.dataset.n = n;
  link.setAttribute('aria-label', `Line ${n}`);
  write(line, text);
  item.append(link, text);
  list.append(item);
}

// ---- Live: the server ends the stream. After a broken connection, EventSource resumes at the same offset.
if (log.dataset.follow) {
  const stream = new EventSource(log.dataset.follow);
  let rest = '', began = false;
  stream.addEventListener('output', event => {
    const lines = (rest + JSON.parse(event.data).output).split('\n');
    rest = lines.pop();
    lines.forEach(add);
    if (!began) renew();
    began = true;
    $('.tail').textContent = `${list.children.length} lines`;
    if (follow.checked) end();
  });
  stream.addEventListener('end', () => {
    stream.close();
    if (rest) add(rest);
    renew();
    reloadIn(300); // the finished page shows the result
  });
  box.addEventListener('wheel', event => { if (event.deltaY < 0) follow.checked = false; }, {passive: true});
}

function find() {
  const word = search.value.toLowerCase();
  const hits = [...list.children].filter(li => li.classList.toggle('hit', word ? li.textContent.toLowerCase().includes(word) : li.classList.contains('last')));
  $('.hits').textContent = word ? `${hits.length} lines` : '';
  if (word) hits[0]?.scrollIntoView({block: 'nearest'});
}
search.value = query.get('find') ?? '';
wrap.checked = query.has('wrap');
box.classList.toggle('wrap', wrap.checked);
log.addEventListener('input', event => {
  if (event.target === search) { remember('find', search.value); find(); }
  if (event.target === wrap) { remember('wrap', wrap.checked ? 1 : ''); box.classList.toggle('wrap', wrap.checked); }
  if (event.target === follow && follow.checked) end();
});
if (!location.hash) end();
if (search.value) find();
