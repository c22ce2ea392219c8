// A chart of values over time, drawn by uPlot in the colors of the current theme.

import { number, time } from "./format.js";
import { html, useLayoutEffect, useRef } from "./vendor/preact.js";
import uPlot from "./vendor/uplot.js";

const HEIGHT = 170;

/**
 * Draw lines or, if `isStacked`, stacked bars. The legend shows the values under the pointer, or else the last ones.
 *
 * `labels` names up to three series. Each of `points` is [ms since the Unix epoch, a value or null for each series],
 * and `range` is the first and last time to show.
 */
export function Chart({ title, labels, points, range, isStacked = false }) {
  const box = useRef();
  const plot = useRef();
  const latest = useRef();
  latest.current = { points, range };
  // The tallest bar of a stack is drawn first, and the others over it.
  const order = isStacked ? [...labels.keys()].reverse() : [...labels.keys()];

  useLayoutEffect(() => {
    const color = (name) => () => getComputedStyle(box.current).getPropertyValue(name);
    const axis = { stroke: color("--muted"), grid: { stroke: color("--line"), width: 1 }, ticks: { show: false } };
    const pointAt = (index) => latest.current.points.at(index ?? -1) ?? [];
    const bars = (fill) => ({ paths: uPlot.paths.bars({ size: [0.7, 40] }), fill, width: 0, points: { show: false } });
    // A value between two gaps is visible only as a point.
    const line = (stroke) => ({ stroke, width: 2, points: { show: true, size: 3, fill: stroke } });
    const series = order.map((place) => ({
      label: labels[place],
      value: (_plot, _value, _series, index) => number(pointAt(index)[place + 1]),
      ...(isStacked ? bars : line)(color(`--series-${place}`)),
    }));
    const times = { label: "Time", class: "time", value: (_plot, _ms, _series, index) => time(pointAt(index)[0]) };
    const options = {
      width: box.current.clientWidth,
      height: HEIGHT,
      ms: 1,
      cursor: { y: false, drag: { x: false } },
      scales: { x: { range: () => latest.current.range }, y: { range: (_plot, _low, high) => [0, high * 1.1 || 1] } },
      axes: [
        { ...axis, size: 26, space: 80, values: (_plot, ticks, _axis, _space, step) => ticks.map(tickFormat(step)) },
        { ...axis, size: 56, values: (_plot, ticks) => ticks.map(number) },
      ],
      series: [times, ...series],
    };
    plot.current = new uPlot(options, null, box.current);
    const resizes = new ResizeObserver(() => plot.current.setSize({ width: box.current.clientWidth, height: HEIGHT }));
    const themes = new MutationObserver(() => plot.current.redraw());
    resizes.observe(box.current);
    themes.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    return () => {
      resizes.disconnect();
      themes.disconnect();
      plot.current.destroy();
    };
  }, []);

  useLayoutEffect(() => {
    const height = (values, place) => (isStacked ? values.slice(0, place + 1).reduce((a, b) => a + b) : values[place]);
    const heights = order.map((place) => points.map(([, ...values]) => height(values, place)));
    plot.current.setData([points.map(([ms]) => ms), ...heights]);
  }, [points]);

  return html`<div class="chart" role="group" aria-label=${title} ref=${box}></div>`;
}

function tickFormat(stepMs) {
  const [start, end] = stepMs < 60_000 ? [11, 19] : stepMs < 86_400_000 ? [11, 16] : [5, 10];
  return (ms) => time(ms).slice(start, end);
}
