// Package apps has only tests: real clients use real servers through `minato up`.
//
// The programs are those of Debian 13, whose psql can begin TLS directly. They run on the cluster's host, and Services
// without a selector lead to the servers.
package apps
