"""Checks that every page must pass: accessibility, and escaping of user input."""

from __future__ import annotations

from playwright.sync_api import Page

from tests.support.paths import DATA

HOSTILE = "<img src=x onerror=hacked=1></script><script>hacked=1</script> javascript:hacked=1 \u202e 9223372036854775808"


AXE = DATA / "axe.min.js"


LEVELS = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"]


FAULTS = """async (tags) => {
  const rules = { "target-size": { enabled: true } };
  const { violations } = await axe.run(document, { runOnly: tags, rules, preload: false, resultTypes: ["violations"] });
  return violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html.slice(0, 160)}`));
}"""


# axe needs seconds for a long table: it gets two rows of each structure.
_SHORTEN = """() => {
  const counts = new Map();
  window.removed = [];
  for (const row of document.querySelectorAll("tbody > tr, .log > p")) {
    const shape = [row, ...row.querySelectorAll("*:not(svg *)")].map((node) => node.nodeName + node.getAttribute("class")).join();
    counts.set(shape, (counts.get(shape) ?? 0) + 1);
    if (counts.get(shape) > 2) removed.push([row.parentNode, row]);
  }
  removed.forEach(([, row]) => row.remove());
}"""


def accessibility_faults(page: Page) -> list[str]:
    """Return the WCAG 2.2 AA violations on a wide dark screen, and on a narrow light one with all menus open."""
    page.set_viewport_size({"width": 1280, "height": 800})
    page.emulate_media(color_scheme="dark")
    page.evaluate(_SHORTEN)
    page.evaluate(AXE.read_text())
    faults = page.evaluate(FAULTS, LEVELS)
    page.set_viewport_size({"width": 320, "height": 640})
    page.emulate_media(color_scheme="light")
    page.evaluate("document.querySelectorAll('details').forEach((menu) => menu.open = true)")
    faults += page.evaluate(FAULTS, LEVELS)
    page.evaluate("removed.forEach(([parent, row]) => parent.append(row))")
    excess = page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
    return [*faults, *([f"scrolls sideways by {excess} px"] if excess > 0 else [])]
