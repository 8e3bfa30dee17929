// Runs on the real system, with the binary that DAYFLY names.

import { resolve } from "node:path";
import { setting } from "../../clients/js/test/servers.js";
import { testDirectories } from "./directories.js";

testDirectories(process.platform, { dayfly: [resolve(setting("DAYFLY"))], node: [process.execPath], path: resolve });
