export { DayflyError, JsonNumber, parse, stringify } from "../generated/client/src/index.js";
export { connect } from "./database.js";
export { DayflyHome } from "./home.js";
