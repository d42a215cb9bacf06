// One class for each decision that a caller makes. fencelock.d.ts says which.

export class FencelockError extends Error {
  name = "FencelockError"
}

export class LockedError extends FencelockError {
  name = "LockedError"
}

export class LostError extends FencelockError {
  name = "LostError"
  completed = false
}

export class OverdueError extends LostError {
  name = "OverdueError"
}

export class StaleError extends FencelockError {
  name = "StaleError"
}

export class FenceLostError extends FencelockError {
  name = "FenceLostError"
}

export class ConflictError extends FencelockError {
  name = "ConflictError"
}

export class UncertainError extends FencelockError {
  name = "UncertainError"
}

export class UnavailableError extends FencelockError {
  name = "UnavailableError"
}

export class ReentrantError extends FencelockError {
  name = "ReentrantError"
}

export class SkippedError extends FencelockError {
  name = "SkippedError"
}

export class FenceError extends FencelockError {
  name = "FenceError"
}

export class DeniedError extends FencelockError {
  name = "DeniedError"
}

export class TLSError extends FencelockError {
  name = "TLSError"
}
