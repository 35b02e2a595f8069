//go:build linux

package nfnl_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

func TestAbsentIsTrueOnlyIfTheKernelLacksAFeature(t *testing.T) {
	for name, c := range map[string]struct {
		err    error
		absent bool
	}{
		"an unknown expression":   {fmt.Errorf("apply: %w", &nfnl.Error{Errno: unix.ENOENT}), true},
		"an unknown kind of link": {unix.EOPNOTSUPP, true},
		"an unknown file system":  {os.NewSyscallError("mount", unix.ENODEV), true},
		"an unknown protocol":     {os.NewSyscallError("socket", unix.EPROTONOSUPPORT), true},
		"an unknown family":       {os.NewSyscallError("socket", unix.EAFNOSUPPORT), true},
		"a missing file":          {&fs.PathError{Op: "open", Path: "/proc/sys/net", Err: unix.ENOENT}, false},
		"a missing right":         {&nfnl.Error{Errno: unix.EPERM}, false},
		"a wrong message":         {&nfnl.Error{Errno: unix.EINVAL}, false},
		"an error without number": {errors.New("no answer"), false},
		"no error":                {nil, false},
	} {
		if got := nfnl.IsUnsupported(c.err); got != c.absent {
			t.Errorf("%s: Absent(%v) = %v", name, c.err, got)
		}
	}
}
