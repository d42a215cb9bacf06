// Package serve has the commands that run until they are stopped: server, gateway and console.
package serve
