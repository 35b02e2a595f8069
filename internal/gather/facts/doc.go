// Package facts defines the data that only `minato explain` uses, and that is therefore not part of a snapshot:
// Traefik's routes, the calls that workloads are configured to make, admission webhooks, and assumptions about unread
// objects.
//
// Like package model, it does no I/O and uses no Kubernetes types.
package facts
