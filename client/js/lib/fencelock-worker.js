// The main module of the renewal worker. A bundler may leave this file out, and the client then
// looks for it next to the bundle. So it has a name that no file of the application has.

"use strict"

const { workerData } = require("#node").worker_threads
const { serve } = require("./renewals.js")

serve(workerData.port)
