//go:build !linux

package kube

import "syscall"

func limitUnacknowledged(syscall.RawConn) error { return nil }
