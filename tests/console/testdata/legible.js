// Evaluates to the problems that make the page hard to read, one per line.
(() => {
  const minContrast = 4.5; // WCAG, level AA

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

  function contrast(element) {
    const both = [getComputedStyle(element).color, background(element)].map(color => luminance(color) + 0.05);
    return Math.max(...both) / Math.min(...both);
  }

  const visible = selector => [...document.querySelectorAll(selector)].filter(element => element.checkVisibility());
  const hasText = element => [...element.childNodes].some(node => node instanceof Text && node.data.trim());
  const name = element => `${element.localName}#${element.id} ${JSON.stringify(element.innerText.slice(0, 40))}`;

  const problems = [];
  for (const pane of visible('html, main, section, dialog, #list'))
    if (pane.scrollWidth > pane.clientWidth) problems.push(`too wide: ${name(pane)}`);
  for (const element of visible('body *').filter(hasText))
    if (contrast(element) < minContrast) problems.push(`low contrast: ${name(element)}`);
  const isDark = luminance(background(document.body)) < 0.5;
  if (isDark !== matchMedia('(prefers-color-scheme: dark)').matches) problems.push('the color scheme is ignored');
  return problems.join('\n');
})();
