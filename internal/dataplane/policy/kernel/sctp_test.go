//go:build linux

package kernel_test

import (
	"errors"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/policy"
	"minato/internal/model/netpol"
	"minato/test/kit/poll"
)

// sctpSocket returns a socket of a host, with an address of the host to.
func (w *world) sctpSocket(of, to string, family, port int) (fd int, at unix.Sockaddr) {
	a, domain := w.hosts[to].addrs[family], unix.AF_INET6
	if at = (&unix.SockaddrInet6{Addr: a.As16(), Port: port}); a.Is4() {
		at, domain = &unix.SockaddrInet4{Addr: a.As4(), Port: port}, unix.AF_INET
	}
	err := w.hosts[of].ns.Do(func() (err error) {
		fd, err = unix.Socket(domain, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_SCTP)
		return err
	})
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		w.t.Skip("this kernel has no SCTP sockets; test/vm/kernel runs the test on Debian's")
	}
	check(w.t, err)
	return fd, at
}

// associates reports whether an association with pod a comes about.
func (w *world) associates(from string, family, port int, within time.Duration) bool {
	fd, at := w.sctpSocket(from, "a", family, port)
	f := os.NewFile(uintptr(fd), "sctp")
	defer f.Close()
	if err := unix.Connect(fd, at); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		w.t.Fatal(err)
	}
	raw, err := f.SyscallConn()
	check(w.t, errors.Join(err, f.SetDeadline(time.Now().Add(within))))
	return raw.Write(func(uintptr) bool {
		ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
		_, err := unix.Poll(ready, 0)
		_, unconnected := unix.Getpeername(fd)
		return err == nil && ready[0].Revents == unix.POLLOUT && unconnected == nil
	}) == nil
}

// These are the cases of Kubernetes' three specs with Feature:SCTPConnectivity. Pod c is in another namespace.
func TestAssociationsOfSCTP(t *testing.T) {
	w := newWorld(t)
	for family, a := range w.hosts["c"].addrs {
		w.members[a] = &policy.Member{Pod: netpol.NewPod("other", nil, map[string]string{"app": "c"}, nil)}
		for _, port := range []int{80, 81} {
			fd, at := w.sctpSocket("a", "a", family, port)
			defer unix.Close(fd)
			check(t, errors.Join(unix.Bind(fd, at), unix.Listen(fd, 100)))
		}
	}
	const other = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: other}}"
	for spec, open := range map[string]func(from string, port int) bool{
		"{policyTypes: [Ingress]}": func(string, int) bool { return false },
		"{" + onlyA + ", ingress: [{ports: [{port: 81, protocol: SCTP}]}]}": func(_ string, port int) bool { return port == 81 },
		"{" + onlyA + ", ingress: [{from: [{" + other + ", " + onlyC + "}]}]}": func(from string, _ int) bool {
			return from == "c"
		},
	} {
		w.set(spec)
		for i, from := range []string{"b", "c", "b", "c"} {
			for family := range 2 {
				port := 80 + i/2
				want := open(from, port)
				if w.associates(from, family, port,
					map[bool]time.Duration{true: poll.Timeout, false: silence}[want]) != want {
					t.Errorf("%s: from %s to %s must pass: %t", spec, from,
						netip.AddrPortFrom(w.hosts["a"].addrs[family], uint16(port)), want)
				}
			}
		}
	}
}
