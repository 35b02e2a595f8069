package apiserver

import (
	"fmt"

	"k8s.io/apimachinery/pkg/version"
	genericfeatures "k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/util/compatibility"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	basecompatibility "k8s.io/component-base/compatibility"
	"k8s.io/kubernetes/pkg/capabilities"
	"k8s.io/kubernetes/pkg/features"

	"minato/internal/cluster/apiserver/kubeversion"
)

// setFeatures changes upstream's defaults where minato needs other values. It allows privileged pods, as kubeadm does.
func setFeatures() error {
	err := utilfeature.DefaultMutableFeatureGate.SetFromMap(map[string]bool{
		// KEP-4858 refuses a prefix with host bits, such as 192.168.3.0/8 in loadBalancerSourceRanges. Older manifests
		// contain such prefixes, and the data path masks them.
		string(features.StrictIPCIDRValidation): false,
		// The in-process etcd client does not support streamed range requests.
		string(genericfeatures.EtcdRangeStream): false,
		// Concurrent decoding costs goroutines for each watch and each event, and helps only with slow conversion webhooks.
		string(genericfeatures.ConcurrentWatchObjectDecode): false,
	})
	if err != nil {
		return fmt.Errorf("set Kubernetes feature gates: %w", err)
	}

	capabilities.Setup(true, 0)
	return nil
}

// effectiveVersion makes /version report the full Kubernetes version. Without the linker flags of a Kubernetes release
// build, upstream's code knows only the major and minor version.
type effectiveVersion struct {
	basecompatibility.EffectiveVersion
}

func newEffectiveVersion() effectiveVersion {
	return effectiveVersion{compatibility.DefaultBuildEffectiveVersion()}
}

func (v effectiveVersion) Info() *version.Info {
	info := v.EffectiveVersion.Info()
	info.GitVersion = kubeversion.Version
	info.GitCommit, info.GitTreeState = "", ""
	return info
}
