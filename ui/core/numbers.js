// Numbers as text, and a little arithmetic. A figure that is missing or not finite is a dash.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @type {(value?: number | null) => string} */
export const count = (value) => (Number.isFinite(value) ? whole.format(value) : "–");

/** @type {(value: number, one: string, many?: string) => string} */
export const counted = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;

/** @type {(value?: number | null) => string} */
export function ms(value) {
  if (!Number.isFinite(value)) return "–";
  if (value < 0.1) return `${Number(value.toPrecision(2))}\u00a0ms`;
  return `${value < 100 ? value.toFixed(value < 10 ? 2 : 1) : whole.format(value)}\u00a0ms`;
}

/**
 * A remaining time, in its largest unit that gives at least 2.
 * @type {(milliseconds: number) => string}
 */
export function duration(milliseconds) {
  const seconds = Math.max(0, Math.ceil(milliseconds / 1000));
  const units = Object.entries({ d: 86400, h: 3600, min: 60 });
  const [unit, size] = units.find(([, each]) => seconds >= 2 * each) ?? ["s", 1];
  return `${Math.round(seconds / size)}\u00a0${unit}`;
}

/**
 * A duration that is not rounded, spelled as a node accepts it.
 * @type {(milliseconds: number) => string}
 */
export function exactDuration(milliseconds) {
  const units = Object.entries({ h: 3_600_000, m: 60_000, s: 1000, ms: 1 });
  const [unit, size] = units.find(([, each]) => milliseconds % each === 0);
  return `${milliseconds / size}${unit}`;
}

/**
 * A share in percent. It never rounds to a certainty that it is not.
 * @type {(share?: number | null) => string}
 */
export function percent(share) {
  if (!Number.isFinite(share)) return "–";
  if (share > 0 && share < 0.001) return "< 0.1\u00a0%";
  if (share < 1 && share > 0.999) return "> 99.9\u00a0%";
  return `${(share * 100).toFixed(share % 1 && (share < 0.0995 || share > 0.9) ? 1 : 0)}\u00a0%`;
}

/** @type {(names: string[]) => string} */
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);

/** @type {(value: number, low: number, high: number) => number} */
export const clamp = (value, low, high) => Math.min(high, Math.max(low, value));

/** @type {<T>(items: T[], distance: (item: T) => number) => T | undefined} */
export const nearest = (items, distance) => items.reduce((a, b) => (distance(b) < distance(a) ? b : a), items[0]);

/** @type {(values: number[]) => number | undefined} */
export const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/**
 * The smallest count that `trials` independent trials of probability `p` do not exceed with probability `level`.
 * @type {(trials: number, p: number, level: number) => number}
 */
export function binomialQuantile(trials, p, level) {
  let [sum, ways] = [0, 1];
  for (let hits = 0; hits < trials; hits++) {
    sum += ways * p ** hits * (1 - p) ** (trials - hits);
    if (sum >= level) return hits;
    ways *= (trials - hits) / (hits + 1);
  }
  return trials;
}
