// Package images stores the images that a user loads or pushes, and serves them to containerd as a registry mirror.
//
// The store is a directory of blobs in OCI layout. It is used instead of containerd's content store, which needs a
// running containerd and depends on containerd's version and garbage collection. Through the mirror, all pull policies
// work in the same way. The cost is that an image in use is on disk twice.
//
// Layers from `docker save` archives are kept uncompressed, because compressing them would take most of the time of a
// load and of the first pull.
//
// The package does not pull images. containerd does, from this mirror first and then from the image's own registry.
package images
