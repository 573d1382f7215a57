// Keeps the live parts of a page up to date, stops a search, and shows a notice only once. Everything else works without a script.
"use strict";

const isPressed = (id) => document.getElementById(id)?.getAttribute("aria-pressed") === "true";

// patch makes a node equal to a new one. It keeps the nodes that it can, and with them the focus and the selection.
function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const olds = [...old.childNodes];
  const children = [...fresh.childNodes];
  children.forEach((child, i) => (i < olds.length ? patch(olds[i], child) : old.append(child)));
  olds.slice(children.length).forEach((child) => child.remove());
}

// firstQuery has the parameters for the notice on a change too, so that a refresh can tell whether that still holds.
const firstQuery = location.search;

async function refresh() {
  // A queue's page chooses its state once, though the counts change.
  const tab = document.querySelector("#states [aria-current]");
  const lacksState = tab && !new URLSearchParams(firstQuery).has("state");
  const query = firstQuery + (lacksState ? "&state=" + new URLSearchParams(tab.search).get("state") : "");
  // A link's own address has the password if the page was opened with one in it, and fetch refuses such an address.
  const address = location.origin + location.pathname + query;
  const withTail = isPressed("tail");
  const response = await fetch(address, { headers: { "Runnel-Refresh": withTail ? "tail" : "figures" } });
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!response.ok || !Number(fresh.body.dataset.refresh)) throw new Error("the answer is not this page");

  const parts = withTail && isPressed("tail") ? "[data-live], [data-tail]" : "[data-live]";
  for (const part of document.querySelectorAll(parts)) {
    const twin = fresh.getElementById(part.id);
    if (twin) patch(part, twin);
  }
  // The server says how long to wait, so that an open page costs the program little.
  document.body.dataset.refresh = fresh.body.dataset.refresh;
}

async function keepFresh() {
  for (let failures = 0; Number(document.body.dataset.refresh); ) {
    const wait = Number(document.body.dataset.refresh) + 1000 * Math.min(failures, 10);
    await new Promise((resolve) => setTimeout(resolve, wait));
    if (document.hidden || !(isPressed("live") || isPressed("tail"))) continue;
    try {
      await refresh();
      failures = 0;
    } catch {
      failures++;
    }
    document.getElementById("offline").hidden = failures === 0;
  }
}

// A search replaces its line of progress all the time, so a button may be gone before a click on it is complete. Not
// pointerdown: a finger's click comes after that, and would hit the link Continue that takes the button's place.
for (const type of ["mousedown", "click"]) {
  document.addEventListener(type, (event) => {
    if (event.target.closest(".stop")) stopSearch();
  });
}
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && document.readyState === "loading") stopSearch();
});

function stopSearch() {
  window.stop();
  document.querySelectorAll(".results").forEach((list) => list.classList.add("halted"));
}

document.addEventListener("click", (event) => {
  const toggle = event.target.closest(".toggle");
  toggle?.setAttribute("aria-pressed", String(!isPressed(toggle.id)));
});

// The second click of a double click confirms nothing. A page drops a repeated form by itself, but a proxy may send it to another instance.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form[method=post] button")) event.preventDefault();
});

document.documentElement.classList.add("scripted");
if (document.readyState === "loading") {
  document.addEventListener("DOMContentLoaded", keepFresh);
} else {
  keepFresh();
}

// A reload, a bookmark or a copied link must not repeat the notice. Its parameters are the last ones.
if (firstQuery.includes("&done=")) history.replaceState(null, "", firstQuery.split("&done=")[0]);
