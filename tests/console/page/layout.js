// Lists what makes the present page, or its open dialog, hard to read or to use.

(() => {
  const LONGEST_WORD = 16;  // a longer one, such as an ID, may be broken
  const scope = [...document.querySelectorAll("dialog:modal")].at(-1) ?? document.body;
  const faults = new Set();
  const isShown = element => element.checkVisibility({ visibilityProperty: true, opacityProperty: true })
    && !element.closest(".unseen, .skip");
  const describe = element => `<${element.localName}> ${t.name(element).slice(0, 40)}`;

  if (document.documentElement.scrollWidth > innerWidth) faults.add("the page scrolls sideways");
  if (scope.matches("dialog") && scope.scrollWidth > scope.clientWidth) faults.add("the dialog scrolls sideways");

  const texts = document.createTreeWalker(scope, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const node = texts.currentNode;
    if (!isShown(node.parentElement) || node.parentElement.closest("pre")) continue;
    for (const { 0: run, index } of node.data.matchAll(/\S+/g)) {
      if (run.length > LONGEST_WORD) continue;
      for (const { 0: word, index: offset } of run.matchAll(/[\p{L}\p{N}]+/gu)) {
        const range = new Range();
        range.setStart(node, index + offset);
        range.setEnd(node, index + offset + word.length);
        if (new Set([...range.getClientRects()].map(({ top }) => Math.round(top))).size > 1) faults.add(`"${word}" is broken`);
      }
    }
  }

  const position = [scrollX, scrollY];
  for (const control of [...scope.querySelectorAll("button, a.button, input, select, textarea")].filter(isShown)) {
    const label = control.ariaLabel || control.labels?.[0]?.textContent || control.title || control.textContent;
    if (!/[\p{L}\p{N}]/u.test(label)) faults.add(`${describe(control)} has no label`);
    if (control.matches("button") && control.scrollWidth > control.clientWidth + 1) faults.add(`${describe(control)} is cut off`);
    control.scrollIntoView({ block: "center", inline: "nearest", behavior: "instant" });
    const { x, y, width, height } = control.getBoundingClientRect();
    for (const share of [0.15, 0.5, 0.85]) {
      const top = document.elementFromPoint(x + width * share, y + height / 2);
      if (!top) faults.add(`${describe(control)} is off the screen`);
      else if (!control.contains(top) && !control.disabled) faults.add(`${describe(control)} is under ${describe(top)}`);
    }
  }
  scrollTo(...position);
  return [...faults];
})();
