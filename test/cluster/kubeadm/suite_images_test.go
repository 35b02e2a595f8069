//go:build linux

package kubeadm

import (
	"bytes"
	"compress/gzip"
	"io"
	"slices"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	e2e "k8s.io/kubernetes/test/utils/image"
)

// suiteImage stands in for one of upstream's test images: upstream's own files on a base of Debian packages.
type suiteImage struct {
	id      e2e.ImageID
	base    string // see test/cmd/images
	files   []imageFile
	command []string // nil for that of the base
}

// suiteImages lists the images of the specs. The programs of suitePrograms are in bin, and upstream's module in source.
func suiteImages(bin, source string) []suiteImage {
	source += "/test/images/"
	agnhost := []imageFile{
		{"agnhost", bin + "agnhost", 0o755},
		{"agnhost-2", "agnhost", 0},
		{"coredns", bin + "coredns", 0o755},
		{"localhost.crt", source + "agnhost/porter/localhost.crt", 0o644},
		{"localhost.key", source + "agnhost/porter/localhost.key", 0o644},
	}
	site := func(animal string, more ...imageFile) []imageFile {
		return slices.Concat(agnhost, more, []imageFile{
			{animal + ".jpg", source + animal + "/html/" + animal + ".jpg", 0o644},
			{"data.json", source + animal + "/html/data.json", 0o644},
		})
	}
	// The specs compare an error message of busybox's /bin/sh. With "sh" they print variables such as data-1, which that
	// of busybox 1.35 drops.
	busybox := []imageFile{{"usr/bin/sh", "busybox", 0}, {"usr/local/bin/sh", "/usr/bin/bash-static", 0}}
	const tools = "minato/tools"
	return []suiteImage{
		{e2e.Agnhost, tools, agnhost, []string{"/agnhost", "pause"}},
		{e2e.AgnhostPrev, tools, agnhost, []string{"/agnhost", "pause"}},
		{e2e.APIServer, tools, []imageFile{{"sample-apiserver", bin + "sample-apiserver", 0o755}},
			[]string{"/sample-apiserver"}},
		{e2e.BusyBox, tools, busybox, nil},
		{e2e.DistrolessIptables, tools, nil, nil},
		{e2e.Etcd, tools, []imageFile{{"usr/local/bin/etcd", bin + "server", 0o755}}, []string{"etcd"}},
		{e2e.GlibcDnsTesting, tools, nil, nil},
		{e2e.Kitten, tools, site("kitten", imageFile{"etc/os-release", "testdata/os-release", 0o644}),
			[]string{"/agnhost", "test-webserver"}},
		{e2e.Nautilus, tools, site("nautilus"), []string{"/agnhost", "test-webserver"}},
		{e2e.Nginx, "nginx", nil, nil},
		{e2e.NginxNew, "nginx", nil, nil},
		{e2e.Nonewprivs, tools, []imageFile{{"usr/local/bin/nnp", bin + "nonewprivs", 0o6755}}, []string{"nnp"}},
		{e2e.NonRoot, tools, nil, nil},
		{e2e.Pause, "minato/pause", nil, nil},
		{e2e.RegressionIssue74839, tools, []imageFile{{"server", bin + "regression-issue-74839", 0o755}},
			[]string{"/server"}},
	}
}

// writeSuiteImages writes all images into one archive.
func writeSuiteImages(t *testing.T, file string, images []suiteImage) {
	t.Helper()
	all := map[name.Tag]v1.Image{}
	for _, i := range images {
		ref := e2e.GetE2EImage(i.id)
		tag, err := name.NewTag(ref)
		if err != nil {
			t.Fatal(err)
		}
		if all[tag], err = i.make(fromRecipes(t, i.base)[i.base], ref); err != nil {
			t.Fatalf("make the image %s: %v", ref, err)
		}
	}
	if err := tarball.MultiWriteToFile(file, all); err != nil {
		t.Fatalf("write the images of the suite: %v", err)
	}
}

func (i suiteImage) make(made v1.Image, ref string) (v1.Image, error) {
	if len(i.files) > 0 {
		files, err := packFiles(i.files)
		if err != nil {
			return nil, err
		}
		layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
			return io.NopCloser(bytes.NewReader(files)), nil
		}, tarball.WithCompressionLevel(gzip.BestSpeed), tarball.WithCompressedCaching)
		if err != nil {
			return nil, err
		}
		if made, err = mutate.AppendLayers(made, layer); err != nil {
			return nil, err
		}
	}
	old, err := made.ConfigFile()
	if err != nil {
		return nil, err
	}
	config := old.Config
	if i.command != nil {
		config.Entrypoint, config.Cmd = i.command[:1], i.command[1:]
	}
	if i.id == e2e.NonRoot {
		config.User = "1234"
	}
	config.Labels = map[string]string{"name": ref} // a container runtime mixes up the names of equal images
	return mutate.Config(made, config)
}
