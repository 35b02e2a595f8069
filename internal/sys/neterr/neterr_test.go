package neterr

import (
	"io"
	"net"
	"os"
	"syscall"
	"testing"
)

func TestTheErrorsOfUnixAndWindowsHaveTheSameClass(t *testing.T) {
	classes := map[string]func(error) bool{
		"refused": IsRefused, "reset": IsReset, "unreachable": IsUnreachable, "timeout": IsTimeout,
	}
	for want, causes := range map[string][]error{
		"refused":     {syscall.ECONNREFUSED, syscall.Errno(10061)},
		"reset":       {syscall.ECONNRESET, syscall.Errno(10054)},
		"unreachable": {syscall.ENETUNREACH, syscall.EHOSTUNREACH, syscall.Errno(10051), syscall.Errno(10065)},
		"timeout":     {syscall.ETIMEDOUT, os.ErrDeadlineExceeded, syscall.Errno(10060)},
		"none":        {io.EOF},
	} {
		for _, cause := range causes {
			err := &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", cause)}
			for name, matches := range classes {
				if matches(err) != (name == want) {
					t.Errorf("%v: %s is %t, want the class %s", err, name, matches(err), want)
				}
			}
		}
	}
}
