package fencing

// AllFromContext is for the tests in package fencing_test.
var AllFromContext = allFromContext
