//go:build without_ids

package main

import (
	"context"
	"errors"

	"github.com/fencelock/fencelock/client"
)

// runOnce fails, in a release that has no request IDs.
func (transfer) runOnce(context.Context, *client.Client) error { return errors.ErrUnsupported }
