// Replaces the parts of the page with those of a newer copy, without disturbing what the user is doing.
import {$, $$} from './dom.js';
import {restoreDrafts} from './drafts.js';

const FIELD = 'input:not([type=checkbox], [type=hidden]), textarea, select';
const NEVER_WAITS = 'h1, .banner, .alerts';

// What a control does, and to what. `data-key` replaces a target that changes with each run of a job.
function identity(control) {
  const form = control.closest('form'), fields = form && $$('[type=hidden]', form).map(input => [input.name, input.value]);
  const target = control.closest('[data-key]')?.dataset.key ?? control.getAttribute('href')
    ?? [form?.getAttribute('action'), fields];
  const action = control.name && control.matches('input, textarea, select') ? control.name
    : control.matches('a') ? '' : control.value || control.dataset.key || control.textContent;
  return JSON.stringify([control.tagName, target, action]);
}
const alike = (control, within) => $$(control.tagName, within).filter(other => identity(other) === identity(control));

// ---- What the user is doing

// The button of a card that the mouse is on. On a touch screen, :hover stays after a tap.
const pointed = () => matchMedia('(hover: hover)').matches ? $('.needs :is(button, .button):hover') : null;

export const hasSelectedText = part => !getSelection().isCollapsed && getSelection().getRangeAt(0).intersectsNode(part);

// A draft restores other input, and an open menu stays in the page.
const hasInput = part => $$(FIELD, part).some(field => !field.closest('.menu') && (
  field === document.activeElement || field.ariaInvalid === 'true'
  || (field.value !== (field.defaultValue ?? field.value) && field.matches('[type=password], [data-secret]'))));

const hasSelectedRows = part => $$('[type=checkbox]', part).some(box => box.checked && !box.defaultChecked);

export const isInUse = part => hasSelectedText(part) || hasInput(part) || hasSelectedRows(part) || part.contains(pointed());

// ---- Replacing

// Replaces everything in `part` but `kept`, which would lose its focus and input if it moved. `twin` is its new copy.
function replaceAround(kept, twin, part) {
  for (; kept !== part; [kept, twin] = [kept.parentNode, twin.parentNode]) {
    const siblings = [...twin.parentNode.childNodes], at = siblings.indexOf(twin);
    for (const node of [...kept.parentNode.childNodes]) if (node !== kept) node.remove();
    kept.before(...siblings.slice(0, at));
    kept.after(...siblings.slice(at + 1));
  }
}
const depth = element => element.matches('[data-part]') ? 0 : 1 + depth(element.parentNode);

// Returns a function that undoes the replacement, if that is possible.
function replace(part, fresh) {
  const menu = $('.menu[open]', part), twin = menu && alike($('summary', menu), fresh)[0]?.parentNode;
  restoreDrafts(fresh);
  if (twin && depth(twin) === depth(menu)) return replaceAround(menu, twin, part);
  const focused = part.contains(document.activeElement) ? document.activeElement : null;
  const at = focused && alike(focused, part).indexOf(focused), successors = focused ? alike(focused, fresh) : [];
  part.replaceWith(fresh);
  (successors[at] ?? successors[0])?.focus({preventScroll: true});
  return () => {
    fresh.replaceWith(part);
    focused?.focus({preventScroll: true});
  };
}

// The HTML that the agent has sent for each part, before the user or a script changed it.
const received = new Map($$('[data-part]').map(part => [part.dataset.part, part.outerHTML]));
const headlines = part => $$(NEVER_WAITS, part).map(element => element.outerHTML).join();

// Returns false if the part has to wait: the user works in it, or it would move the button under the mouse.
function update(part, sent) {
  if (sent.outerHTML === received.get(part.dataset.part)) return true;
  const isUrgent = headlines(sent) !== headlines(part);
  if (!isUrgent && isInUse(part)) return false;
  const fresh = document.importNode(sent, true), button = pointed(), top = button?.getBoundingClientRect().top;
  for (const summary of $$('details[open]:not(.menu) > summary', part)) {
    for (const twin of alike(summary, fresh)) twin.parentNode.open = true;
  }
  const undo = replace(part, fresh), moved = button?.isConnected ? button.getBoundingClientRect().top - top : 0;
  if (moved && !isUrgent && undo) {
    undo();
    return false;
  }
  if (moved) scrollBy(0, moved);
  received.set(part.dataset.part, undo ? sent.outerHTML : ''); // a menu that stayed is replaced later
  return true;
}

// Updates each part that both pages have, and marks those that have to wait.
export function updateParts(page) {
  for (const part of $$('[data-part]')) {
    const sent = $(`[data-part="${part.dataset.part}"]`, page);
    part.classList.toggle('held', Boolean(sent) && !update(part, sent));
  }
}
