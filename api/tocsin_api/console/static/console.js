// Live updates, copy buttons, unfolding steps and the browser's time zone. All pages work without this script.
"use strict";

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone || "UTC";
const known = document.cookie.split("; ").find((part) => part.startsWith("tocsin_zone="));
if (known !== `tocsin_zone=${zone}`) {
  // Path of the console, including the prefix of a gateway.
  const path = new URL(".", document.querySelector("script[src]").src).pathname;
  document.cookie = `tocsin_zone=${zone}; path=${path}; max-age=31536000; samesite=strict`;
  if (document.cookie.includes(`tocsin_zone=${zone}`)) location.reload();
}

// Remove the message of the last change from the URL, so that shared links do not contain it.
const here = new URL(location.href);
if (here.searchParams.has("done")) {
  here.searchParams.delete("done");
  history.replaceState(null, "", here);
}

// Browsers provide the clipboard only on HTTPS and localhost.
function showCopyButtons(root) {
  if (navigator.clipboard) for (const button of root.querySelectorAll("[data-copy-text]")) button.hidden = false;
}
showCopyButtons(document);
for (const log of document.querySelectorAll("[data-follow]")) log.scrollTop = log.scrollHeight;

document.getElementById("zone").addEventListener("focus", () => {
  const names = new Set(["UTC", ...Intl.supportedValuesOf("timeZone")]);
  document.getElementById("zones").append(...[...names].map((name) => new Option(name)));
}, { once: true });

document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-copy-text]");
  if (button) navigator.clipboard.writeText(button.dataset.copyText).then(() => { button.textContent = "Copied"; }, () => {});
  const copy = event.target.closest("[data-copy]");
  if (copy) {
    const field = document.getElementById(copy.dataset.copy);
    field.select();
    // Without a clipboard, the text is only selected.
    if (navigator.clipboard) navigator.clipboard.writeText(field.value).then(() => { copy.textContent = "Copied"; }, () => {});
  }
  for (const open of document.querySelectorAll("details[open].confirm, details[open].menu")) {
    if (!open.contains(event.target)) open.open = false;
  }
});

document.addEventListener("change", (event) => {
  if (!event.target.matches("[data-all]")) return;
  for (const box of event.target.form.querySelectorAll("input[name]")) if (box.type === "checkbox") box.checked = event.target.checked;
});

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") {
    const open = event.target.closest("details[open]");
    if (open) { open.open = false; open.firstElementChild.focus(); }
  }
  if (event.target.matches("input, textarea, select") || event.ctrlKey || event.metaKey || event.altKey) return;
  const target = event.key.length === 1 && document.querySelector(`[data-key="${CSS.escape(event.key)}"]`);
  if (target) { target.focus(); event.preventDefault(); }
});

// Replace the link in an unfolded step with the content of its page. The link stays if that fails.
async function loadStep(details) {
  const address = details.dataset.load;
  if (!details.open || !address || details.dataset.loaded === address) return;
  const response = await fetch(address, { headers: { accept: "text/html" } }).catch(() => null);
  const step = response?.ok && new DOMParser().parseFromString(await response.text(), "text/html").getElementById("step");
  if (!step || details.dataset.load !== address) return;
  details.lastElementChild.replaceChildren(...step.childNodes);
  details.dataset.loaded = address;
}
document.addEventListener("toggle", (event) => loadStep(event.target), true);

const key = (node) => node.id || node.getAttribute?.("aria-labelledby") || "";

// Update `old` to match `fresh`. Nodes with the same ID, and unchanged nodes, keep their focus, checkboxes, open menus
// and selected text, also if others are inserted before them.
function update(old, fresh) {
  if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName || key(old) !== key(fresh)) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // An open confirmation must keep the number that the user is reading; the server refuses it if it is outdated.
  if (old.matches("details.confirm[open]")) return;
  if (old.dataset.loaded && old.dataset.loaded === fresh.dataset.load) return;
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const named = new Map([...old.children].filter(key).map((child) => [key(child), child]));
  const kept = new Set([...fresh.children].map(key));
  let next = old.firstChild;
  const remove = () => { const gone = next; next = next.nextSibling; gone.remove(); };
  for (const child of [...fresh.childNodes]) {
    const id = key(child);
    // Remove nodes without a counterpart first: a node that moves would lose its focus.
    while (next && (key(next) ? !kept.has(key(next)) : named.has(id))) remove();
    const same = id ? named.get(id) : next && !key(next) && next.nodeName === child.nodeName ? next : null;
    if (same && same === next) next = next.nextSibling;
    else old.insertBefore(same || child, next);
    if (same) update(same, child);
  }
  while (next) remove();
}

const REQUEST_TIMEOUT = 15000;
let staleRows = [], leftAt = -Infinity;

// A reload would cancel the navigation of a link or form whose response has not arrived yet.
addEventListener("beforeunload", () => { leftAt = performance.now(); });
function reload() {
  if (performance.now() - leftAt > REQUEST_TIMEOUT) location.reload();
}

// Update the existing rows in place, and show the number of new rows in a link. Rows that may still change and have
// left the list are requested with the next refresh.
function updateRows(old, fresh) {
  const listed = new Set([...fresh.rows].map((row) => row.id));
  let count = 0;
  for (const row of [...fresh.rows]) {
    const current = document.getElementById(row.id);
    if (current) update(current, row);
    else count += 1;
  }
  const unsettled = [...old.querySelectorAll("[data-unsettled]")].map((row) => row.id);
  staleRows = unsettled.filter((id) => !listed.has(id) || staleRows.includes(id));
  const link = document.querySelector("[data-fresh]");
  if (link && count) {
    link.textContent = `${count} new`;
    link.hidden = false;
  }
}

function updatePage(page) {
  const focused = document.activeElement;
  const scrolledUp = [...document.querySelectorAll("[data-follow]")].filter(
    (log) => log.scrollHeight - log.scrollTop - log.clientHeight > 24);
  showCopyButtons(page);
  for (const old of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(old.id);
    if (!fresh) return reload();
    (old.hasAttribute("data-rows") ? updateRows : update)(old, fresh);
  }
  for (const log of document.querySelectorAll("[data-follow]")) if (!scrolledUp.includes(log)) log.scrollTop = log.scrollHeight;
  for (const details of document.querySelectorAll("details[data-load]")) loadStep(details);
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

const seconds = Number(document.body.dataset.refresh);
const updated = document.getElementById("updated"), offline = document.getElementById("offline");
let timer, ageTimer, updatedAt = Date.now();

function showAge() {
  const age = Math.round((Date.now() - updatedAt) / 1000);
  updated.textContent = `Updated ${age < 120 ? `${age} s` : `${Math.round(age / 60)} min`} ago`;
}

async function refresh() {
  const began = performance.now();
  const address = new URL(location.href);
  for (const id of staleRows) address.searchParams.append("stale", id);
  let next = seconds, problem = "";
  try {
    const response = await fetch(address, { headers: { accept: "text/html" }, signal: AbortSignal.timeout(REQUEST_TIMEOUT) });
    if (response.status === 401) return location.reload();
    if (response.ok) {
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      updatePage(page);
      updatedAt = Date.now();
      next = Number(page.body.dataset.refresh);
      if (!next) {
        clearInterval(ageTimer);
        updated.replaceChildren(...page.getElementById("updated").childNodes);
      }
    } else problem = `The server responds with ${response.status}.`;
  } catch {
    problem = "The server cannot be reached.";
  }
  const warning = problem && `${problem} This page is outdated; it updates as soon as possible.`;
  if (offline.textContent !== warning) offline.textContent = warning;
  offline.hidden = !problem;
  // Refresh less often if the server is slow.
  if (next) schedule(Math.max(next * 1000, problem ? 0 : 10 * (performance.now() - began)));
}

function schedule(milliseconds) {
  clearTimeout(timer);
  if (!document.hidden) timer = setTimeout(refresh, milliseconds);
}

if (seconds) {
  ageTimer = setInterval(showAge, 1000);
  schedule(seconds * 1000);
  document.addEventListener("visibilitychange", () => (document.hidden ? clearTimeout(timer) : refresh()));
}
