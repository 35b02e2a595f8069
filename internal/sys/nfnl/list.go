//go:build linux

package nfnl

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"

	"golang.org/x/sys/unix"
)

// nftablesSubsystem is the high byte of the type of every nf_tables message.
const nftablesSubsystem = unix.NFNL_SUBSYS_NFTABLES << 8

// ErrDumpInterrupted means that a list changed while it was being read.
var ErrDumpInterrupted = errors.New("changed while being read")

// Tables lists the tables of a family.
func (c *Conn) Tables(f Family) ([]Table, error) {
	out, err := listObjects(c, unix.NFT_MSG_GETTABLE, f, nil, DecodeTable)
	return out, wrapError(err, "list tables of family %s", f)
}

// Chains lists the chains of a table. If the table does not exist, the list is empty.
func (c *Conn) Chains(f Family, table string) ([]Chain, error) {
	all, err := listObjects(c, unix.NFT_MSG_GETCHAIN, f, nil, DecodeChain)
	return slices.DeleteFunc(all, func(ch Chain) bool { return ch.Table != table }),
		wrapError(err, "list chains of table %s", table)
}

// Chain finds a chain by its name, without listing the others. ok is false if there is none.
func (c *Conn) Chain(f Family, table, name string) (chain Chain, ok bool, err error) {
	req := append(nameAttrs(table, ""), stringAttr(unix.NFTA_CHAIN_NAME, name)...)
	err = c.request(nftablesSubsystem|unix.NFT_MSG_GETCHAIN, 0, f, req, func(b []byte) {
		chain = DecodeChain(f, b)
		ok = true
	})
	return chain, ok, wrapError(ignoreENOENT(err), "look up chain %s of table %s", name, table)
}

// AllChains lists the chains of all tables of a family.
func (c *Conn) AllChains(f Family) ([]Chain, error) {
	all, err := listObjects(c, unix.NFT_MSG_GETCHAIN, f, nil, DecodeChain)
	return all, wrapError(err, "list chains of family %s", f)
}

// Rules lists the rules of a chain in order. If chain is empty, it lists those of all chains in the table.
func (c *Conn) Rules(f Family, table, chain string) ([]Rule, error) {
	out, err := listObjects(c, unix.NFT_MSG_GETRULE, f, nameAttrs(table, chain), DecodeRule)
	return out, wrapError(err, "list rules of table %s", table)
}

// Sets lists the sets of a table.
func (c *Conn) Sets(f Family, table string) ([]Set, error) {
	out, err := listObjects(c, unix.NFT_MSG_GETSET, f, nameAttrs(table, ""), DecodeSet)
	return out, wrapError(err, "list sets of table %s", table)
}

// listObjects requests all objects of a kind.
func listObjects[T any](c *Conn, op uint16, f Family, req attrs, decode func(Family, []byte) T) (out []T, err error) {
	err = retryInterrupted(func() error {
		out = nil
		return c.request(nftablesSubsystem|op, unix.NLM_F_DUMP, f, req, func(b []byte) { out = append(out, decode(f, b)) })
	})
	return out, err
}

// nameAttrs returns the attributes that select a table (attribute 1) and, unless object is empty, a chain or set in it
// (attribute 2).
func nameAttrs(table, object string) attrs {
	if object == "" {
		return stringAttr(1, table)
	}
	return append(stringAttr(1, table), stringAttr(2, object)...)
}

// Generation returns the version of the namespace's ruleset. Every batch that changes something increases it by one,
// including those of other programs; it is never 0. The call takes a few microseconds, whatever the size of the
// ruleset.
func (c *Conn) Generation() (id uint32, err error) {
	err = c.request(nftablesSubsystem|unix.NFT_MSG_GETGEN, 0, 0, nil, func(b []byte) {
		id = DecodeU32(Attr(b, unix.NFTA_GEN_ID))
	})
	return id, wrapError(err, "read the generation")
}

// Count returns the kernel's own count of a set's elements, which may include expired ones. It takes a few
// microseconds, whatever the size of the set. ok is false if the set does not exist, or if the kernel does not provide
// the count (6.18 does, 6.1 does not).
func (c *Conn) Count(f Family, table, set string) (n int, ok bool, err error) {
	err = c.request(nftablesSubsystem|unix.NFT_MSG_GETSET, 0, f, nameAttrs(table, set), func(b []byte) {
		v := Attr(b, attrSetCount)
		n = int(DecodeU32(v))
		ok = v != nil
	})
	return n, ok, wrapError(ignoreENOENT(err), "count elements of %s %s", table, set)
}

// Element looks up an element of a set by its key. ok is false if there is none. The element does not share memory with
// the connection.
func (c *Conn) Element(f Family, table, set string, key []byte) (e Element, ok bool, err error) {
	req := slices.Concat(nameAttrs(table, set), nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS,
		nested(unix.NFTA_LIST_ELEM, dataAttr(unix.NFTA_SET_ELEM_KEY, key))))
	err = c.request(nftablesSubsystem|unix.NFT_MSG_GETSETELEM, 0, f, req, func(b []byte) {
		for found := range DecodeElements(bytes.Clone(b)) {
			e = found
			ok = true
		}
	})
	return e, ok, wrapError(ignoreENOENT(err), "look up an element of %s %s", table, set)
}

func ignoreENOENT(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// Elements calls yield for every element of a set. The element's memory is valid only during the call. If the set
// changes meanwhile, Elements calls restart and yields all elements again. If packets change a set all the time, this
// may never succeed; the error is then [ErrDumpInterrupted].
func (c *Conn) Elements(f Family, table, set string, restart func(), yield func(Element)) error {
	var seen duplicateDetector
	err := retryInterrupted(func() error {
		restart()
		seen = seen[:0]
		err := c.request(nftablesSubsystem|unix.NFT_MSG_GETSETELEM, unix.NLM_F_DUMP, f,
			nameAttrs(table, set), func(b []byte) {
				for e := range DecodeElements(b) {
					seen.add(e)
					yield(e)
				}
			})
		if err != nil {
			return err
		}
		return seen.check()
	})
	return wrapError(err, "list elements of %s %s", table, set)
}

// duplicateDetector detects an incomplete dump of a set by finding duplicates among the hashes of its elements. If the
// kernel resizes the set during a dump, it silently skips some elements and repeats as many others.
type duplicateDetector []uint64

var hashSeed = maphash.MakeSeed()

func (d *duplicateDetector) add(e Element) {
	var h maphash.Hash
	h.SetSeed(hashSeed)
	h.Write(e.Key)
	h.Write(e.KeyEnd)
	if e.IntervalEnd {
		h.WriteByte(1) // an interval's end is no duplicate of a start with the same key
	}
	*d = append(*d, h.Sum64())
}

func (d *duplicateDetector) check() error {
	slices.Sort(*d)
	if n := len(*d); len(slices.Compact(*d)) < n {
		return ErrDumpInterrupted
	}
	return nil
}

func wrapError(err error, format string, a ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("netfilter: "+format+": %w", append(a, err)...)
}
