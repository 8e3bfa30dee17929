export { DayflyError, JsonNumber, parse, stringify } from "../generated/client/src/index.js";
export { connect, Dayfly } from "./database.js";
export { connectShared } from "./shared.js";
