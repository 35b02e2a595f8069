//go:build !linux

package kube

import "syscall"

// setTCPUserTimeout does nothing, because TCP_USER_TIMEOUT is specific to Linux.
func setTCPUserTimeout(syscall.RawConn) error { return nil }
