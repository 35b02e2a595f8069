// Package facts has the types for things that only explain reads, and that are therefore in no snapshot: Traefik's
// routes, the calls that workloads are configured to make, admission webhooks, and assumptions about unread objects.
//
// Like package model, it does no I/O and knows no Kubernetes types.
package facts
