// This script evaluates to the problems that make the page hard to read, one per line.
(() => {
  const minContrast = 4.5; // WCAG, level AA
  const minGapPx = 2;

  // luminance returns the relative luminance of a CSS color, from 0 to 1, as WCAG defines it.
  function luminance(color) {
    const linear = part => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = color.match(/[\d.]+/g).map(part => linear(part / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  }

  // background returns the first opaque color behind the text of an element.
  function background(element) {
    const color = getComputedStyle(element).backgroundColor;
    return color.startsWith('rgb(') ? color : background(element.parentElement);
  }

  // contrast returns the contrast ratio between the text of an element and its background, as WCAG defines it.
  function contrast(element) {
    const luminances = [getComputedStyle(element).color, background(element)].map(luminance);
    return (Math.max(...luminances) + 0.05) / (Math.min(...luminances) + 0.05);
  }

  const visible = selector => [...document.querySelectorAll(selector)].filter(element => element.checkVisibility());
  const hasText = element => [...element.childNodes].some(node => node instanceof Text && node.data.trim());
  const describe = element => `${element.localName}#${element.id} ${JSON.stringify(element.innerText.slice(0, 40))}`;

  // isCutOff reports whether a line is below an element that hides its overflow, like a chart label that does not fit.
  function isCutOff(line, element) {
    if (!element) return false;
    const hidesOverflow = getComputedStyle(element).overflowY === 'hidden';
    if (hidesOverflow && line.top >= element.getBoundingClientRect().bottom) return true;
    return isCutOff(line, element.parentElement);
  }

  // visibleTexts returns the visible texts in a node, each with the rectangles of its lines.
  function visibleTexts(node) {
    if (node instanceof Element) return node.checkVisibility() ? [...node.childNodes].flatMap(visibleTexts) : [];
    if (!(node instanceof Text) || !node.data.trim()) return [];
    const range = new Range();
    range.setStart(node, node.data.search(/\S/));
    range.setEnd(node, node.data.trimEnd().length);
    const lines = [...range.getClientRects()].filter(line => !isCutOff(line, node.parentElement));
    return lines.length ? [{node, lines}] : [];
  }

  // boxOf returns the element that lays out a text. Inline elements, such as a highlight within a word, do not count.
  function boxOf(node) {
    const parent = node.parentElement;
    return getComputedStyle(parent).display === 'inline' ? boxOf(parent) : parent;
  }

  // runTogether reports whether two consecutive texts belong to separate boxes, but have no gap between them.
  function runTogether(first, second) {
    if (boxOf(first.node) === boxOf(second.node)) return false;
    const end = first.lines.at(-1);
    const start = second.lines[0];
    const middle = (start.top + start.bottom) / 2;
    const isSameLine = end.top < middle && middle < end.bottom;
    const isClipped = getComputedStyle(boxOf(first.node)).overflowX !== 'visible';
    const right = isClipped ? Math.min(end.right, boxOf(first.node).getBoundingClientRect().right) : end.right;
    return isSameLine && end.left < start.right && start.left - right < minGapPx;
  }

  const problems = [];
  const texts = visibleTexts(document.querySelector('dialog[open]') ?? document.body);
  for (let i = 1; i < texts.length; i++) {
    const first = texts[i - 1];
    const second = texts[i];
    if (runTogether(first, second)) problems.push(`no gap: "${first.node.data}" "${second.node.data}"`);
  }
  for (const pane of visible('html, main, section, dialog, #list')) {
    if (pane.scrollWidth > pane.clientWidth) problems.push(`too wide: ${describe(pane)}`);
  }
  for (const element of visible('body *').filter(hasText)) {
    if (contrast(element) < minContrast) problems.push(`low contrast: ${describe(element)}`);
  }
  const isDark = luminance(background(document.body)) < 0.5;
  if (isDark !== matchMedia('(prefers-color-scheme: dark)').matches) problems.push('the color scheme is ignored');
  return problems.join('\n');
})();
