//go:build linux

package world

import (
	"context"
	"errors"
	"slices"
)

// Final makes the Reader take every lock and read everything. The other clients must have exited.
func (w *World) Final(ctx context.Context) error {
	return w.read(ctx, w.options.Traffic.Targets, true)
}

// ReadBack makes the Reader read all the data of one target while the other clients keep working.
// Another fault may be active, so it retries until ctx ends.
func (w *World) ReadBack(ctx context.Context, target string) error {
	if !slices.Contains(w.options.Traffic.Targets, target) {
		return nil
	}
	return Until(ctx, func() error { return w.read(ctx, []string{target}, false) })
}

// read runs one life of the Reader.
func (w *World) read(ctx context.Context, targets []string, final bool) error {
	w.reading.Lock()
	defer w.reading.Unlock()

	c := w.Reader
	c.config.Final = final
	c.config.ReadBack = !final
	c.config.Hasty = 0 // a single timeout would fail the whole attempt
	c.config.Targets = targets

	if err := c.Start(); err != nil {
		return err
	}
	if err := c.await(ctx); err != nil {
		return errors.Join(err, c.Kill())
	}
	return nil
}
