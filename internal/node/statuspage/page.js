const byID = id => document.getElementById(id), live = document.body.classList.contains("live");
let received = Date.now(), why = document.querySelector("main").dataset.error || "";
let shown = !why;

function judge() {
  const age = Math.round((Date.now() - received) / 1000);
  const stale = why !== "" || age > 8 || age < 0;
  document.body.classList.toggle("stale", stale);
  byID("age").textContent = shown ? "Nothing has been received for " + age + " s." : "Nothing has been received.";
  byID("why").textContent = why.charAt(0).toUpperCase() + why.slice(1);
  document.title = (stale ? "Stale: " : "") + document.querySelector("main").dataset.title;
}

// load fetches the page with only its "status", its "history" or its "indexes".
async function load(part, seconds) {
  const url = new URL(location.href);
  url.searchParams.set("part", part);
  const response = await fetch(url, {signal: AbortSignal.timeout(1000 * seconds)});
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

// update makes a part of the page equal to its new version. It changes only what differs, so the
// selection, the focus and opened details stay.
function update(part, next) {
  const focused = document.activeElement;
  morph(part, next);
  if (!focused.isConnected) { // its element has moved
    byID(focused.id)?.focus({preventScroll: true});
  }
}

function morph(node, next) {
  if (node.isEqualNode(next) || node.matches?.(".chart")) {
    return;
  }
  if (node.nodeType !== Node.ELEMENT_NODE) {
    node.nodeValue = next.nodeValue;
    return;
  }
  node.getAttributeNames().filter(name => name !== "open" && !next.hasAttribute(name)).forEach(name => node.removeAttribute(name));
  next.getAttributeNames().forEach(name => node.setAttribute(name, next.getAttribute(name)));
  const rest = [...node.childNodes];
  for (const child of [...next.childNodes]) {
    const at = (child.id ? rest : rest.slice(0, 1)).findIndex(old => old.nodeName === child.nodeName && old.id === child.id);
    if (at < 0) {
      node.insertBefore(child, rest[0] ?? null);
    } else {
      rest.splice(0, at).forEach(old => old.remove());
      morph(rest.shift(), child);
    }
  }
  rest.forEach(old => old.remove());
}

async function refresh() {
  try {
    const page = await load("status", 6), next = page.querySelector("main");
    why = next ? next.dataset.error || "" : "The address has changed. Open the one that holdfast printed last.";
    if (!why) {
      received = Date.now();
      shown = true;
      Object.assign(document.querySelector("main").dataset, next.dataset);
      ["present", "records"].forEach(id => update(byID(id), page.getElementById(id)));
    }
  } catch {
    why = "The command that serves this page, or the tunnel to it, does not answer.";
  }
  judge();
  setTimeout(refresh, 2000);
}

// The indexes are checked rarely, because that visits every database.
async function refreshIndexes() {
  const next = document.hidden ? null : await load("indexes", 65).then(page => page.getElementById("indexes"), () => null);
  let seconds = 5;
  if (next) {
    seconds = next.hasAttribute("data-checked") ? 300 : 60;
    update(byID("indexes"), next);
  }
  setTimeout(refreshIndexes, 1000 * seconds);
}

if (live) {
  judge();
  setInterval(judge, 1000);
  setTimeout(refresh, 2000);
  refreshIndexes();
  document.addEventListener("visibilitychange", judge);
}
