package core

// Door gives access to the Core of a *client.Client. It is the only way for the commands and the subpackages of client to
// reach the engine: they pass through it where they are given a client, and hand the Core down. A Client embeds its
// Door under an unexported name, so the public API does not show it.
type Door struct{ to *Core }

// Door returns the door to c.
func (c *Core) Door() Door { return Door{c} }

func (d Door) open() *Core { return d.to }

// Of returns the Core of a *client.Client.
func Of(client interface{ open() *Core }) *Core { return client.open() }
