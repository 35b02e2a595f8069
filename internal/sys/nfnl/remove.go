//go:build linux

package nfnl

import (
	"slices"

	"minato/internal/sys/netns"
)

// RemoveTables builds a batch that deletes the IPv4, IPv6 and Netdev tables with this name, and calls commit with it.
// If there are no such tables, the batch is empty.
func RemoveTables(ns netns.NS, name string, commit func(*Batch) error) error {
	conn, err := Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	b := NewBatch()
	for _, f := range []Family{IPv4, IPv6, Netdev} {
		tables, err := conn.Tables(f)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(tables, func(t Table) bool { return t.Name == name }) {
			b.DeleteTable(f, name)
		}
	}
	return commit(b)
}
