//go:build linux

package netns

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// RetryDump repeats a netlink dump that was interrupted by a concurrent change, because its result may be incomplete.
func RetryDump[T any](dump func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = dump(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			return all, err
		}
	}
	return all, err
}
