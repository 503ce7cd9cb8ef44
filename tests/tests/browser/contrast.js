// Lists the texts in view whose contrast is below that of WCAG AA, as the browser has coloured them.
(() => {
  const parts = colour => colour.match(/[\d.]+/g).map(Number);
  const luminance = colour => {
    const linear = part => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    const [red, green, blue] = parts(colour).map(part => linear(part / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const ground = element => {
    const colour = getComputedStyle(element).backgroundColor;
    return parts(colour)[3] === 0 ? ground(element.parentElement) : colour;
  };
  const hasText = element => [...element.childNodes].some(node => node instanceof Text && node.data.trim());
  const texts = [...document.body.querySelectorAll('*')].filter(it => it.checkVisibility() && hasText(it));
  const faint = texts.filter(element => {
    const both = [getComputedStyle(element).color, ground(element)].map(colour => luminance(colour) + 0.05);
    return Math.max(...both) / Math.min(...both) < 4.5;
  });
  return { texts: texts.length, faint: faint.map(element => element.textContent) };
})()
