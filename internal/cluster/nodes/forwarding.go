//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"minato/internal/sys/nfnl"
)

// forwarding enables and restores the host's sysctls for IP forwarding.
type forwarding struct {
	*nsHandle
	instance string
}

// The sysctls that enable IP forwarding.
const (
	ipv4ForwardingSysctl = "net/ipv4/ip_forward"
	ipv6ForwardingSysctl = "net/ipv6/conf/all/forwarding"
)

func forwardingSysctlName(ipv6 bool) string {
	if ipv6 {
		return ipv6ForwardingSysctl
	}
	return ipv4ForwardingSysctl
}

// sysctlsInFamily returns the changes to the IPv4 sysctls, or to the IPv6 sysctls.
func sysctlsInFamily(changes []sysctlChange, ipv6 bool) []sysctlChange {
	return slices.DeleteFunc(slices.Clone(changes), func(s sysctlChange) bool {
		return sysctlFamilyPrefix(s.Name) != sysctlFamilyPrefix(forwardingSysctlName(ipv6))
	})
}

func (f forwarding) isOn(ipv6 bool) (on bool, err error) {
	err = f.ns.Do(func() error {
		value, err := readSysctl(forwardingSysctlName(ipv6))
		on = value == "1"
		return err
	})
	return on, err
}

// recordOriginalState saves the host's forwarding sysctls and guest networks in the journal, unless they are there
// already. It saves no sysctls if forwarding was on before minato started.
func (f forwarding) recordOriginalState(j *journal, boundaries []boundary, outside []string) error {
	if len(j.Sysctls) > 0 {
		return nil
	}

	var sysctls []sysctlChange
	for _, b := range boundaries {
		before, err := f.originalSysctls(b.isIPv6())
		if err != nil {
			return err
		}
		sysctls = append(sysctls, before...)
	}

	links, err := guestLinks(f.nsHandle, outside)
	if err != nil {
		return err
	}

	return j.record(func() {
		j.Sysctls = sysctls
		j.GuestLinks = links
	})
}

// originalSysctls returns the values that the forwarding sysctls had before any minato instance changed them. If they
// were changed already, it reads them from another instance's table comment, or from the guard table.
func (f forwarding) originalSysctls(ipv6 bool) (before []sysctlChange, err error) {
	others, err := f.otherInstanceTables(ipv6)
	if err != nil {
		return nil, err
	}

	for _, t := range others {
		if recorded := decodeSysctls(t.Comment); len(recorded) > 0 {
			return recorded, nil
		}
	}

	err = f.ns.Do(func() (err error) {
		before, err = snapshotForwardingSysctls(ipv6, HostLinkName(f.instance))
		return err
	})
	if err != nil || len(before) > 0 {
		return before, err
	}

	// Forwarding is on. If minato has left it on for a guest network, the guard table has the original values.
	guarded, _, err := f.readGuard(ipv6)
	return guarded.sysctls, err
}

// forwardingSysctls returns the sysctls that make the host forward. Interfaces that learn routes from router
// advertisements also get accept_ra=2, because a forwarding host would otherwise ignore them.
func forwardingSysctls(boundaries []boundary, before []sysctlChange) (sysctls []sysctl) {
	for _, s := range before {
		if path.Base(s.Name) == "accept_ra" {
			sysctls = append(sysctls, sysctl{s.Name, s.AppliedValue, false})
		}
	}
	for _, b := range boundaries {
		sysctls = append(sysctls, sysctl{forwardingSysctlName(b.isIPv6()), "1", true})
	}
	return sysctls
}

// otherInstanceTables lists the nftables tables of other minato instances on this host, in one IP family.
func (f forwarding) otherInstanceTables(ipv6 bool) ([]nfnl.Table, error) {
	own := []string{TableName(f.instance), hostPortTableName(f.instance), EgressTable, forwardingGuardTable}
	all, err := f.nft.Tables(tableFamily(ipv6))
	return slices.DeleteFunc(all, func(t nfnl.Table) bool {
		return !strings.HasPrefix(t.Name, TableName("")) || slices.Contains(own, t.Name) || f.isSavedCopy(t)
	}), err
}

// snapshotForwardingSysctls reads the sysctls that must be restored after minato has enabled forwarding. It returns nil
// if forwarding is already on. It reads the calling thread's namespace, and skips ownLink, which Delete removes.
//
// Turning forwarding off also resets every link's forwarding to 0, and IPv4's all/accept_redirects to 1
// (inet_forward_change in net/ipv4/devinet.c, dev_forward_change in net/ipv6/addrconf.c). So the snapshot includes
// those sysctls if they have other values.
func snapshotForwardingSysctls(ipv6 bool, ownLink string) ([]sysctlChange, error) {
	forwarding := ipv4ForwardingSysctl
	conf := "net/ipv4/conf/"
	if ipv6 {
		forwarding = ipv6ForwardingSysctl
		conf = "net/ipv6/conf/"
	}

	now, err := readSysctl(forwarding)
	if err != nil || now == "1" {
		return nil, err
	}

	before := []sysctlChange{{forwarding, now, "1"}}
	// record adds a link's sysctl unless it equals skipValue. ours is the value that minato will set, if any.
	record := func(link, name, skipValue, ours string) {
		if v, err := readSysctl(conf + link + "/" + name); err == nil && v != skipValue {
			before = append(before, sysctlChange{Name: conf + link + "/" + name, Before: v, AppliedValue: ours})
		}
	}
	if !ipv6 {
		record("all", "accept_redirects", "1", "")
	}

	links, err := filepath.Glob("/proc/sys/" + conf + "*/forwarding")
	if err != nil {
		return nil, err
	}

	for _, file := range links {
		link := path.Base(path.Dir(file))
		if link == ownLink {
			continue
		}
		// Skip IPv6's all/forwarding: it is the global switch, and already the first entry.
		if link != "all" || !ipv6 {
			record(link, "forwarding", "0", "")
		}

		// A link that accepts router advertisements needs accept_ra=2 to keep doing so while the host forwards.
		isRealLink := link != "all" && link != "default" && link != "lo"
		if v, err := readSysctl(conf + link + "/accept_ra"); ipv6 && err == nil && v == "1" && isRealLink {
			record(link, "accept_ra", "", "2")
		}
	}
	return before, nil
}

// restore restores the IPv4 and IPv6 forwarding sysctls, unless something still needs forwarding. The notices tell the
// user how this affects networks such as Docker's.
func (f forwarding) restore(j *journal) (notices []Notice, err error) {
	for _, ipv6 := range []bool{false, true} {
		notice, err := f.restoreFamily(j, ipv6)
		if err != nil {
			return nil, err
		}
		if notice != nil {
			notices = append(notices, *notice)
		}
	}
	return notices, nil
}

// restoreFamily restores the forwarding sysctls of one IP family. It leaves forwarding on if another instance needs it,
// or if a network such as Docker's has appeared since minato enabled it. The notice may be nil.
func (f forwarding) restoreFamily(j *journal, ipv6 bool) (*Notice, error) {
	// If a guard table exists, prefer the original state stored in it. It was recorded earlier than the journal's.
	original, guarded, err := f.readGuard(ipv6)
	if err != nil {
		return nil, err
	}
	if len(original.sysctls) == 0 {
		original = stateBeforeForwarding{sysctls: sysctlsInFamily(j.Sysctls, ipv6), guestLinks: j.GuestLinks}
	}
	if len(original.sysctls) == 0 {
		return nil, nil
	}

	on, err := f.isOn(ipv6)
	if err != nil {
		return nil, err
	}

	guests, outside, err := f.guestsInFamily(ipv6)
	if err != nil {
		return nil, err
	}
	if !on {
		guests = nil // the user has turned forwarding off, so no guest network relies on it
	}

	// Write the guard table even if another instance keeps running. If that instance started after the guest network, it
	// would not know that the network needs forwarding.
	dependents := guestsNeedingForwarding(guests, original)
	if len(dependents) > 0 {
		if err := f.writeGuardTable(ipv6, original, outside); err != nil {
			return nil, err
		}
	}

	// While another instance remains, forwarding stays on. The last instance restores the sysctls.
	others, err := f.otherInstanceTables(ipv6)
	if err != nil || len(others) > 0 {
		return nil, err
	}
	if len(dependents) > 0 {
		return forwardingKeptOnNotice(ipv6, dependents, original), f.writeGuardRules(ipv6, outside)
	}

	if err := f.ns.Do(func() error { return restoreSysctls(original.sysctls) }); err != nil {
		return nil, err
	}
	if guarded {
		err = f.deleteGuard(ipv6)
	}
	return forwardingOffNotice(ipv6, guests), err
}

// restoreSysctls restores the old values in the calling thread's namespace. It skips a sysctl that someone changed
// after minato set it. If that is the global forwarding switch, it skips the remaining sysctls too, which depend on it.
func restoreSysctls(changes []sysctlChange) error {
	for _, s := range changes {
		now, err := readSysctl(s.Name)
		changedSince := s.AppliedValue != "" && now != s.AppliedValue
		switch {
		case errors.Is(err, fs.ErrNotExist): // the link is gone
			continue
		case err != nil:
			return fmt.Errorf("read sysctl %s: %w", s.Name, err)
		case changedSince && (s.Name == ipv4ForwardingSysctl || s.Name == ipv6ForwardingSysctl):
			return nil
		case changedSince:
			continue
		}

		if err := (sysctl{name: s.Name, value: s.Before}).set(); err != nil {
			return err
		}
	}
	return nil
}

// sysctlFamilyPrefix returns the start of a sysctl's name: "net/ipv4" or "net/ipv6".
func sysctlFamilyPrefix(name string) string { return name[:min(len(name), len("net/ipv4"))] }
