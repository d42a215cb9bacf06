// The main module of the keeper's thread. A bundler may leave this file out, and the keeper then
// looks for it next to the bundle. So it has a name that no file of the application has.

import { workerData } from "node:worker_threads"
import { serve } from "./renewals.js"

serve(workerData.port)
