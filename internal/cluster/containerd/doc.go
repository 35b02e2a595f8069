// Package containerd configures, starts, adopts, supervises and deletes the instance's private containerd.
//
// This containerd has its own root, state, socket and CNI directories, so it does not interfere with another
// containerd or with Docker. It can be any version from 1.6, with runc on the PATH. containerd and the pods keep
// running when this process exits, and the next Start adopts them. Two kinds of files always live outside the
// instance's directories: shim sockets in /run/containerd/s, and CNI results in /var/lib/cni. They are removed
// individually when the pods are removed.
//
// The package does not run pods. Package kubelet does that, through the CRI.
package containerd
