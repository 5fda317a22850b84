"use strict";
let received = Date.now(), why = document.querySelector("main").dataset.error || "";
let shown = !why;

function judge() {
  const age = Math.round((Date.now() - received) / 1000);
  const stale = why !== "" || age > 8 || age < 0;
  document.body.classList.toggle("stale", stale);
  document.getElementById("age").textContent = shown ? "Nothing has been received for " + age + " s." : "Nothing has been received.";
  document.getElementById("why").textContent = why.charAt(0).toUpperCase() + why.slice(1);
  document.title = (stale ? "Stale: " : "") + document.querySelector("main").dataset.title;
}

async function refresh() {
  try {
    const response = await fetch(location.href, {signal: AbortSignal.timeout(6000)});
    const next = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main");
    why = next ? next.dataset.error || "" : "The address has changed. Open the one that holdfast printed last.";
    if (!why) {
      received = Date.now();
      shown = true;
      if (getSelection().isCollapsed) {
        document.querySelector("main").replaceWith(next);
      } else {
        document.querySelector(".answers").replaceWith(next.querySelector(".answers"));
      }
    }
  } catch {
    why = "The command that serves this page, or the tunnel to it, does not answer.";
  }
  judge();
  setTimeout(refresh, 2000);
}

judge();
setInterval(judge, 1000);
setTimeout(refresh, 2000);
document.addEventListener("visibilitychange", judge);
