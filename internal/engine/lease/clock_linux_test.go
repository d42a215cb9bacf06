package lease

import (
	"reflect"
	"testing"
	"time"
)

// The machine was suspended for an hour since the clock's last reading, which must not be used any more.
func TestClockDropsAReadingFromBeforeASuspend(t *testing.T) {
	// Package time cannot move the wall clock without the monotonic one, which it keeps in the field ext.
	beforeSuspend := time.Now().Add(-time.Hour)
	monotonic := (*int64)(reflect.ValueOf(&beforeSuspend).Elem().FieldByName("ext").Addr().UnsafePointer())
	*monotonic += int64(time.Hour)

	for name, at := range map[string]time.Time{
		"the wall clock has moved on": beforeSuspend,
		"the wall clock was set back": time.Now().Add(-maxReadingAge),
	} {
		var clock bootClock
		want := clock.Now()
		clock.last.Store(&reading{at: at, boot: want - time.Hour})
		if got := clock.Now(); got < want {
			t.Errorf("%s: got %v, want at least %v", name, got, want)
		}
	}
}
