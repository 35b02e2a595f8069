//go:build !linux

package kube

import "syscall"

func setTCPUserTimeout(syscall.RawConn) error { return nil }
