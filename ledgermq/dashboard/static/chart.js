// Shows the values of a chart at the time under the pointer.

export function drawReadings() {
  document.addEventListener("pointermove", (event) => {
    const plot = event.target.closest?.(".plot svg:not(.times)");
    for (const shown of document.querySelectorAll(".chart output:not([hidden])")) {
      if (!plot || !shown.parentElement.contains(plot)) shown.hidden = true;
    }
    if (plot) show(plot, event.clientX);
  });
}

function show(plot, x) {
  const chart = plot.closest(".chart");
  const box = plot.getBoundingClientRect();
  const [begin, end] = [Number(chart.dataset.begin), Number(chart.dataset.end)];
  const at = begin + ((end - begin) * (x - box.left)) / box.width;
  const readings = Object.entries(JSON.parse(chart.dataset.lines)).flatMap(([name, points]) => {
    const nearest = points.reduce((a, b) => (Math.abs(b[0] - at) < Math.abs(a[0] - at) ? b : a), [0, 0]);
    return Math.abs(nearest[0] - at) < 60_000 ? [`${name}: ${Math.round(nearest[1] * 10) / 10}`] : [];
  });
  const shown = chart.querySelector("output");
  shown.hidden = readings.length === 0;
  shown.textContent = [new Date(at).toLocaleTimeString(), ...readings].join("   ");
}
