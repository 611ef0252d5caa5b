// Numbers, times and names as people read them.

/** @import { Protocol } from "./types.d.ts" */

const NOTHING = "–";
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const day = new Intl.DateTimeFormat("en", { month: "short", day: "numeric", timeZone: "UTC" });

/** @type {Record<Protocol, string>} */
export const PROTOCOL_NAMES = { mysql: "MySQL", pgsql: "PostgreSQL" };
/** @type {Protocol[]} */
export const PROTOCOLS = ["mysql", "pgsql"];

/** @param {number | null | undefined} number */
export function count(number) {
  if (number === null || number === undefined) return NOTHING;
  if (number >= 100_000) return compact.format(number);
  return number >= 100 ? whole.format(number) : short.format(Math.round(number * 10) / 10);
}

/** @param {number | null | undefined} micros */
export function latency(micros) {
  if (micros === null || micros === undefined) return NOTHING;
  if (micros < 1000) return `${whole.format(micros)} µs`;
  if (micros < 1e6) return `${short.format(micros / 1000)} ms`;
  return duration(micros / 1000);
}

/** @param {number | null | undefined} millis */
export function duration(millis) {
  if (millis === null || millis === undefined) return NOTHING;
  if (millis === 0) return "0 s";
  if (millis < 1000) return `${whole.format(millis)} ms`;
  if (millis < 60_000) return `${short.format(millis / 1000)} s`;
  const minutes = Math.floor(millis / 60_000);
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} days`;
}

/** @param {number | null | undefined} number */
export function bytes(number) {
  if (number === null || number === undefined) return NOTHING;
  const units = ["MiB", "GiB", "TiB"];
  const power = [1, 2].filter((step) => number >= 2 ** (20 + 10 * step)).length;
  return `${count(number / 2 ** (20 + 10 * power))} ${units[power]}`;
}

/** @param {number | null | undefined} number */
export function percent(number) {
  return number === null || number === undefined ? NOTHING : `${whole.format(number)} %`;
}

/**
 * In UTC, like the logs and the admin tables.
 * @param {number} unixMillis
 */
export function dateAndTime(unixMillis) {
  return unixMillis > 0
    ? new Date(unixMillis).toISOString().slice(0, 19).replace("T", " ")
    : NOTHING;
}

/** @param {number} unixMillis */
export function clock(unixMillis) {
  return dateAndTime(unixMillis).slice(11);
}

/**
 * Such as "Jan 9 03:05", in UTC.
 * @param {number} unixMillis
 */
export function dayAndMinute(unixMillis) {
  return `${day.format(unixMillis)} ${clock(unixMillis).slice(0, 5)}`;
}

/**
 * @param {Protocol} protocol
 * @param {number} id
 */
export function hostgroup(protocol, id) {
  return id < 0 ? PROTOCOL_NAMES[protocol] : `${PROTOCOL_NAMES[protocol]} hostgroup ${id}`;
}

/** @param {string} name such as `follow_database` */
export function words(name) {
  return name.replaceAll("_", " ");
}

/** @param {string} clause such as a warning of the node */
export function sentence(clause) {
  return `${clause.charAt(0).toUpperCase()}${clause.slice(1).replace(/\.$/, "")}.`;
}
