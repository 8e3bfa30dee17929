export { Dayfly } from "./api/database.js";
export { DayflyError } from "./base/error.js";
export { JsonNumber, parse, stringify } from "./base/json.js";
