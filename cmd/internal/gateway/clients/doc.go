// Package clients tests the clients for Python and JavaScript, client/python and
// client/js, in processes that carry out commands: worker.py and worker.js.
package clients
