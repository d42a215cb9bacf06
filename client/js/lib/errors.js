// One class for each decision that a caller makes. fencelock.d.ts says which.

"use strict"

class FencelockError extends Error {
  name = "FencelockError"
}

class LockedError extends FencelockError {
  name = "LockedError"
}

class LostError extends FencelockError {
  name = "LostError"
  completed = false
}

class OverdueError extends LostError {
  name = "OverdueError"
}

class StaleError extends FencelockError {
  name = "StaleError"
}

class FenceLostError extends FencelockError {
  name = "FenceLostError"
}

class ConflictError extends FencelockError {
  name = "ConflictError"
}

class UncertainError extends FencelockError {
  name = "UncertainError"
}

class UnavailableError extends FencelockError {
  name = "UnavailableError"
}

class ReentrantError extends FencelockError {
  name = "ReentrantError"
}

class SkippedError extends FencelockError {
  name = "SkippedError"
}

class FenceError extends FencelockError {
  name = "FenceError"
}

class IDReusedError extends FencelockError {
  name = "IDReusedError"
}

class DeniedError extends FencelockError {
  name = "DeniedError"
}

class TLSError extends FencelockError {
  name = "TLSError"
}

module.exports = {
  ConflictError,
  DeniedError,
  FenceError,
  FenceLostError,
  FencelockError,
  IDReusedError,
  LockedError,
  LostError,
  OverdueError,
  ReentrantError,
  SkippedError,
  StaleError,
  TLSError,
  UnavailableError,
  UncertainError,
}
