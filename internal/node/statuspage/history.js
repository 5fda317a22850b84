// The history: its charts, and the choice of a period. A live page asks for each period, and a
// snapshot zooms into the one that it has.
const shortestPeriod = 60, tapZoom = 12, axisWidth = 76, rightMargin = 26;
let plots = null, period = null, charts = [], drag = null, latestRequest = 0;

const colour = name => getComputedStyle(document.body).getPropertyValue(name);
const byteUnits = ["B", "kB", "MB", "GB", "TB", "PB"];

function amount(value, unit) {
  const power = unit === "bytes" ? Math.max(Math.floor(Math.log2(value) / 10), 0) : 0;
  return (Number((value / 1024 ** power).toPrecision(3)) + " " + (unit === "bytes" ? byteUnits[power] : unit)).trim();
}

function drawChart(element, chart) {
  const isMain = element.id === "plot", indexAt = new Map(plots.times.map((time, i) => [time, i])), times = [];
  for (let time = plots.from - plots.from % plots.step; time < plots.to + plots.step; time += plots.step) {
    times.push(time);
    // A summary has only a point for each minute, which then fills the finer steps.
    const before = indexAt.get(time - plots.step), isRecorded = !plots.gaps.some(([from, to]) => time < to && time + plots.step > from);
    if (!indexAt.has(time) && isRecorded && before + 1 < plots.times.length && time - plots.times[before] < 60) {
      indexAt.set(time, before);
    }
  }
  // Each layer has the sum of those below it, and the highest is painted first.
  const stacked = chart.layers.map((_, top) => times.map(time => chart.layers.slice(0, top + 1).reduce((sum, l) => sum + (l.values[indexAt.get(time)] ?? 0), 0)));
  const series = chart.layers.map(layer => ({
    label: layer.name, fill: colour(layer.colour), width: 0, points: {show: false}, paths: uPlot.paths.stepped({align: 1}),
    value: (u, sum, n, i) => indexAt.has(times[i]) ? amount(layer.values[indexAt.get(times[i])], chart.unit) : "",
  }));
  const axis = {stroke: colour("--soft"), font: "11px system-ui", grid: {stroke: colour("--rule"), width: 1}, ticks: {show: false}};
  const paintGaps = u => plots.gaps.forEach(gap => {
    const [left, right] = gap.map(time => u.valToPos(Math.min(Math.max(time, period.from), period.to), "x", true));
    u.ctx.fillStyle = colour("--noise");
    u.ctx.fillRect(left, u.bbox.top, right - left, u.bbox.height);
  });
  const day = "\n{MMM} {D}";
  return new uPlot({
    width: element.clientWidth, height: isMain ? 220 : 120, padding: [8, rightMargin, 0, 0],
    tzDate: time => uPlot.tzDate(new Date(1000 * time), "Etc/UTC"),
    scales: {x: {range: [period.from, period.to]}, y: {range: (u, low, high) => [0, Math.max(chart.least, 1.05 * high)]}},
    axes: [
      {...axis, size: 36, space: 60, values: [[86400, "{MMM} {D}", null, null, null, null, null, null, 1],
        [60, "{HH}:{mm}", day, null, day, null, null, null, 1], [1, "{HH}:{mm}:{ss}", day, null, day, null, null, null, 1]]},
      {...axis, size: axisWidth, values: (u, ticks) => ticks.map(value => amount(value, chart.unit)),
        ...chart.unit === "bytes" && {incrs: Array.from({length: 60}, (_, power) => 2 ** power)}},
    ],
    series: [{value: (u, time) => time ? inputText(time).replace("T", " ") + " UTC" : ""}, ...series.reverse()],
    legend: {show: isMain, mount: (u, legend) => byID("legend").replaceChildren(legend)}, cursor: {show: isMain, y: false, points: {show: false}, drag: {x: false, y: false}, bind: {dblclick: () => null}},
    hooks: {drawAxes: [paintGaps]},
  }, [times, ...stacked.reverse()], element);
}

const inputText = time => new Date(1000 * time).toISOString().slice(0, 19);

// draw shows the period in the charts, the marks and the fields. A snapshot also hides what lies outside it.
function draw() {
  charts.forEach(chart => chart.destroy());
  charts = [];
  plots = JSON.parse(byID("history").dataset.plots || "null");
  if (!plots) {
    return;
  }
  period = live ? plots : within(periodOf(location.search) ?? plots, plots.from, plots.to);
  charts = Object.entries(plots.charts).map(([id, chart]) => drawChart(byID(id), chart));
  const percent = time => 100 * Math.min(Math.max((time - period.from) / (period.to - period.from), 0), 1);
  for (const element of document.querySelectorAll("#history [data-from]")) {
    const {from, to} = element.dataset;
    element.hidden = !live && (to < period.from || from > period.to);
    if (element.matches(".marks *")) {
      Object.assign(element.style, {left: percent(from) + "%", width: percent(to) - percent(from) + "%"});
    }
  }
  if (!document.activeElement.matches("#period input")) {
    byID("from").value = inputText(period.from);
    byID("to").value = inputText(period.to);
  }
  byID("zoomed")?.toggleAttribute("hidden", period.to - period.from === plots.to - plots.from);
}

function periodOf(query) {
  const parameters = new URLSearchParams(query), from = Number(parameters.get("from")), to = Number(parameters.get("to"));
  return from > 0 && from < to ? {from, to} : null;
}

// within moves a period between two limits, and shortens it only if it must.
function within({from, to}, first, last) {
  const length = Math.min(Math.ceil(Math.max(to - from, shortestPeriod)), last - first);
  const begin = Math.floor(Math.max(Math.min((from + to - length) / 2, last - length), first));
  return {from: begin, to: begin + length};
}

function choose(wanted) {
  // The browser's clock may differ from the cluster's, which the last status has.
  const now = Number(document.querySelector("main").dataset.now), longest = 14 * 86400;
  const {from, to} = live ? within(wanted, Math.min(now, wanted.to) - longest, now) : within(wanted, plots.from, plots.to);
  go("?from=" + from + "&to=" + to);
}

async function go(address) {
  history.pushState(null, "", address);
  await showHistory(true);
  if (location.hash) {
    reveal();
  }
}

// reveal brings the element that the address names into view, or else the history.
function reveal() {
  const target = byID(location.hash.slice(1)) ?? byID("history");
  target.closest("details")?.setAttribute("open", "");
  target.scrollIntoView({block: target.matches("li") && target.offsetHeight < innerHeight ? "center" : "start"});
  target.focus({preventScroll: true});
}

// showHistory follows the address. A refresh that nobody asked for yields to a drag.
async function showHistory(wanted) {
  if (!live) {
    return draw();
  }
  if (!wanted && byID("history").hasAttribute("aria-busy")) {
    return;
  }
  const request = ++latestRequest;
  byID("history").toggleAttribute("aria-busy", wanted);
  const next = await load("history", 15).then(page => page.getElementById("history"), () => null);
  if (request !== latestRequest || drag && !wanted) {
    return;
  }
  if (next) {
    update(byID("history"), next);
    draw();
  } else {
    byID("history").removeAttribute("aria-busy");
    byID("history-failed").hidden = false;
  }
}

const mainChart = () => charts.find(chart => byID("plot").contains(chart.root));

// offset is the pointer's distance from the left edge of the plotted area.
function offset(event) {
  const box = mainChart().over.getBoundingClientRect();
  return Math.min(Math.max(event.clientX - box.left, 0), box.width);
}

function drawBrush(a, b) {
  mainChart().setSelect({left: Math.min(a, b), width: Math.abs(a - b), top: 0, height: mainChart().over.clientHeight}, false);
}

// uPlot follows only a mouse, so these handlers select for a finger too.
document.addEventListener("pointerdown", event => {
  drag = event.button === 0 && event.target.closest("#plot .u-over") ? {from: offset(event)} : null;
});
document.addEventListener("pointermove", event => drag && drawBrush(drag.from, offset(event)));
document.addEventListener("pointercancel", () => {
  if (drag) {
    drag = null;
    drawBrush(0, 0);
  }
});
document.addEventListener("pointerup", event => {
  if (!drag) {
    return;
  }
  const ends = [drag.from, offset(event)].sort((a, b) => a - b), [from, to] = ends.map(x => mainChart().posToVal(x, "x"));
  const half = (period.to - period.from) / tapZoom / 2;
  drag = null;
  drawBrush(0, 0);
  choose(ends[1] - ends[0] < 4 ? {from: from - half, to: from + half} : {from, to});
});

// keyMoves has the change of each end of the period, as a share of its length.
const keyMoves = {ArrowLeft: [-0.5, -0.5], ArrowRight: [0.5, 0.5], "+": [0.25, -0.25], "=": [0.25, -0.25], "-": [-0.5, 0.5]};
document.addEventListener("keydown", event => {
  const move = event.target.id === "plot" && !event.ctrlKey && !event.metaKey && !event.altKey && keyMoves[event.key];
  if (move) {
    event.preventDefault();
    const length = period.to - period.from;
    choose({from: period.from + move[0] * length, to: period.to + move[1] * length});
  }
});
document.addEventListener("submit", event => {
  event.preventDefault();
  const [from, to] = ["from", "to"].map(id => byID(id).valueAsNumber / 1000).sort((a, b) => a - b);
  choose({from, to});
});
document.addEventListener("click", event => {
  const link = event.target.closest("#history a");
  if (link && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    go(link.getAttribute("href"));
  }
});
addEventListener("popstate", () => showHistory(true));
addEventListener("resize", () => charts.forEach(chart => chart.setSize({width: chart.root.parentNode.clientWidth, height: chart.height})));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);

draw();
if (location.search || location.hash) {
  addEventListener("load", reveal);
}
if (live) {
  setInterval(() => document.hidden || showHistory(false), 20000);
}
