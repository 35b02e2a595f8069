//go:build linux

package netns

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// RetryDump repeats a netlink dump that was interrupted by a concurrent change, because its result may be incomplete.
func RetryDump[T any](dump func() ([]T, error)) (items []T, err error) {
	for range 10 {
		items, err = dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return items, err
		}
	}
	return items, err
}
