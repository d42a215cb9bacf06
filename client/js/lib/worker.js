// The main module of the keeper's thread.

import { workerData } from "node:worker_threads"
import { serve } from "./renewals.js"

serve(workerData.port)
