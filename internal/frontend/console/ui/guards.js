// Rules for the whole page, which would otherwise have to be repeated for each button: one press is one action, and
// the focus never gets lost.

// ---- Repeated presses. The second one could hit a button that has only just appeared, or has just been enabled again.
// The buttons for paging are meant to be pressed repeatedly.

/** @param {Event} event */
function ignoreOnButton(event) {
  if (!(event.target instanceof Element && event.target.closest('button:not(#pages *)'))) return;
  event.preventDefault();
  event.stopPropagation();
}

addEventListener('click', event => event.detail > 1 && ignoreOnButton(event), {capture: true});
addEventListener('keydown', event => event.repeat && event.key === 'Enter' && ignoreOnButton(event), {capture: true});

// ---- The focus. If the focused element is removed, hidden or disabled, browsers move the focus to the body, and a
// keyboard user has to start again at the top. Here, it moves to the element's region instead.

const regionSelector = '[tabindex="-1"]:not(button), dialog';
const fallbackIDs = ['list', 'value', 'change', 'recent', 'new-key', 'cluster-view', 'token'];

/** @type {HTMLElement | null} */
let focused = null;
/** @type {Element | null | undefined} */
let region;
/** @type {Element | null | undefined} the region to return to if the button that opened a dialog is gone */
let pageRegion;

/** @type {(element: Element | null | undefined) => element is HTMLElement} */
const isUsable = element =>
  element instanceof HTMLElement && element.checkVisibility() && !element.matches(':disabled');

addEventListener('focusin', ({target}) => {
  if (!(target instanceof HTMLElement)) return;
  focused = target;
  region = target.parentElement?.closest(regionSelector);
  if (!target.closest('dialog')) pageRegion = region;
});

function restoreFocus() {
  if (!focused || isUsable(focused)) return;
  const candidates = [region, pageRegion, ...fallbackIDs.map(id => document.getElementById(id))];
  candidates.find(isUsable)?.focus({preventScroll: true});
}

const changes = {subtree: true, childList: true, attributeFilter: ['class', 'disabled', 'hidden', 'open']};
new MutationObserver(restoreFocus).observe(document.body, changes);
