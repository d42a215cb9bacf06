//go:build !unix

package tcp

func peek(uintptr) Pending { return Nothing }
