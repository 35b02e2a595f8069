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

// forwarding are the kernel parameters by which the host forwards packets for its nodes.
type forwarding struct {
	*space
	instance string
}

// The parameters that turn on forwarding, for IPv4 and IPv6.
const forwarding4, forwarding6 = "net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"

func forwardingOf(ipv6 bool) string {
	if ipv6 {
		return forwarding6
	}
	return forwarding4
}

// observe returns the parameters that have to be restored later; none if the host forwards anyway. If another instance
// is running, the host's original values are in the comments of that instance's tables.
func (f forwarding) observe(j *journal, borders []border) (all []sysctlChange, err error) {
	if len(j.Sysctls) > 0 {
		return j.Sysctls, nil
	}
	others, err := f.otherInstances()
	if err != nil {
		return nil, err
	}
	for _, b := range borders {
		var before []sysctlChange
		for _, t := range others {
			if t.Family == b.nft() && len(before) == 0 {
				before = decodeBefore(t.Comment)
			}
		}
		if len(before) == 0 {
			err = errors.Join(err, f.ns.Do(func() (err error) {
				before, err = observeForwarding(b.ipv6(), HostLink(f.instance))
				return err
			}))
		}
		all = append(all, before...)
	}
	return all, err
}

// forwardingSysctls make the host forward. Links that learn their routes from router advertisements get another
// accept_ra, because a host that forwards would otherwise ignore those (accept_ra in the kernel's ip-sysctl).
func forwardingSysctls(borders []border, before []sysctlChange) (all []sysctl) {
	for _, s := range before {
		if path.Base(s.Name) == "accept_ra" {
			all = append(all, sysctl{s.Name, s.Ours, false})
		}
	}
	for _, b := range borders {
		all = append(all, sysctl{forwardingOf(b.ipv6()), "1", true})
	}
	return all
}

// otherInstances lists the tables of other instances on this host.
func (f forwarding) otherInstances() ([]nfnl.Table, error) {
	own := []string{TableName(f.instance), portsTable(f.instance), EgressTable}
	all, err := tables(f.nft)
	return slices.DeleteFunc(all, func(t nfnl.Table) bool {
		return !strings.HasPrefix(t.Name, TableName("")) || slices.Contains(own, t.Name) || f.isSavedCopy(t)
	}), err
}

// observeForwarding returns the parameters that change when a family's forwarding is turned on, with their values in
// the namespace of the calling thread. Turning it off again sets the forwarding of every link to 0 and, for IPv4,
// accept_redirects of "all" to 1 (inet_forward_change in net/ipv4/devinet.c, dev_forward_change in
// net/ipv6/addrconf.c). So parameters with other values are recorded too, except those of the instance's own link,
// which will be deleted.
func observeForwarding(ipv6 bool, own string) ([]sysctlChange, error) {
	forwarding, conf := forwarding4, "net/ipv4/conf/"
	if ipv6 {
		forwarding, conf = forwarding6, "net/ipv6/conf/"
	}
	now, err := readSysctl(forwarding)
	if err != nil || now == "1" {
		return nil, err
	}
	before := []sysctlChange{{forwarding, now, "1"}}
	record := func(link, name, otherThan, ours string) {
		if v, err := readSysctl(conf + link + "/" + name); err == nil && v != otherThan {
			before = append(before, sysctlChange{Name: conf + link + "/" + name, Before: v, Ours: ours})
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
		if link == own {
			continue
		}
		if link != "all" || !ipv6 {
			record(link, "forwarding", "0", "")
		}
		if v, err := readSysctl(conf + link + "/accept_ra"); ipv6 && err == nil && v == "1" && link != "all" &&
			link != "default" && link != "lo" {
			record(link, "accept_ra", "", "2")
		}
	}
	return before, nil
}

// restore restores the parameters in the journal, except those that another instance still needs or that were changed
// since.
func (f forwarding) restore(j *journal) error {
	if len(j.Sysctls) == 0 {
		return nil
	}
	others, err := f.otherInstances()
	if err != nil {
		return err
	}
	kept := map[string]bool{} // families that another instance needs, or whose forwarding was changed since
	for _, t := range others {
		kept[familyPath(forwardingOf(t.Family == nfnl.IPv6))] = true
	}
	return f.ns.Do(func() error { return putBack(j.Sysctls, kept) })
}

// putBack restores parameters in the namespace of the calling thread, except those that were changed since and those of
// the families in kept. If a family's forwarding was changed, putBack adds the family to kept.
func putBack(changes []sysctlChange, kept map[string]bool) error {
	for _, s := range changes {
		now, err := readSysctl(s.Name)
		switch {
		case kept[familyPath(s.Name)], errors.Is(err, fs.ErrNotExist): // the link is gone
			continue
		case err != nil:
			return fmt.Errorf("read sysctl %s: %w", s.Name, err)
		case s.Ours != "" && now != s.Ours:
			if s.Name == forwarding4 || s.Name == forwarding6 { // then its consequences are not ours either
				kept[familyPath(s.Name)] = true
			}
			continue
		}
		if err := (sysctl{name: s.Name, value: s.Before}).set(); err != nil {
			return err
		}
	}
	return nil
}

// familyPath returns the part of a parameter's name that tells its family: net/ipv4 or net/ipv6.
func familyPath(name string) string { return name[:min(len(name), len("net/ipv4"))] }
