//go:build linux

package instance

import (
	"flag"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/test/kit/world"
)

var loopPatches = flag.Int("loop.patches", 1800, "patches of BenchmarkLoopingConfigMap")

// BenchmarkLoopingConfigMap patches one ConfigMap of 1 MB as fast as the API answers. It reports the peak of the
// resident memory and the size of the store, and fails if the store refuses a write.
func BenchmarkLoopingConfigMap(b *testing.B) {
	w := world.Start(b, world.Config{})
	configMaps := client(b, w).CoreV1().ConfigMaps("default")
	create := func(name string) {
		_, err := configMaps.Create(b.Context(), &v1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name},
			Data: map[string]string{"large": strings.Repeat("x", 1_000_000)}}, metav1.CreateOptions{})
		if err != nil {
			b.Fatal(err)
		}
	}
	create("loop")
	began, largest := time.Now(), 0.0
	for i := range *loopPatches {
		_, err := configMaps.Patch(b.Context(), "loop", types.MergePatchType, fmt.Appendf(nil, `{"data":{"n":"%d"}}`, i),
			metav1.PatchOptions{})
		if err != nil {
			b.Fatalf("patch %d, with %.0f MB: %v", i, instanceProgram(b, w).anonymousMB(b), err)
		}
		largest = max(largest, storeSize(w))
	}
	b.ReportMetric(float64(*loopPatches)/time.Since(began).Seconds(), "patches/s")
	create("afterwards")
	status, _ := instanceProgram(b, w).status(b)
	b.ReportMetric(float64(status.VmRSS>>20), "end-RSS-MB")
	b.ReportMetric(float64(status.RssAnon>>20), "end-anon-MB")
	b.ReportMetric(float64(status.VmHWM>>20), "peak-RSS-MB")
	b.ReportMetric(largest, "peak-store-MB")
	b.ReportMetric(0, "ns/op")
}

// storeSize returns the size of the store's files in MB. It skips files that are removed meanwhile.
func storeSize(w *world.World) (megabytes float64) {
	_ = filepath.WalkDir(w.StateDir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() == "containerd" {
			return fs.SkipDir
		}
		if info, err := entry.Info(); err == nil && strings.Contains(path, "/etcd/") {
			megabytes += float64(info.Size()) / (1 << 20)
		}
		return nil
	})
	return megabytes
}
