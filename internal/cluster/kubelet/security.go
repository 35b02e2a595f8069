//go:build linux

package kubelet

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/security/apparmor"
	"k8s.io/kubernetes/pkg/securitycontext"
)

// imageUser is the user of an image, by number or by name.
type imageUser struct {
	uid  *int64
	name string
}

// containerSecurityContext returns the security context of a container (determineEffectiveSecurityContext of
// pkg/kubelet/kuberuntime).
func (g *podConfigGenerator) containerSecurityContext(pod *v1.Pod, c *v1.Container,
	user imageUser) (*cri.LinuxContainerSecurityContext, error) {
	effective := securitycontext.DetermineEffectiveSecurityContext(pod, c)
	if err := checkNonRoot(pod, c, effective, user); err != nil {
		return nil, err
	}
	if err := g.mappedIDs.checkIDs(cmp.Or(effective.RunAsUser, user.uid), effective.RunAsGroup); err != nil {
		return nil, err
	}

	seccomp, err := g.seccompProfile(pod, c)
	if err != nil {
		return nil, err
	}

	sc := cmp.Or(pod.Spec.SecurityContext, new(v1.PodSecurityContext))
	s := &cri.LinuxContainerSecurityContext{
		NamespaceOptions:         g.namespaceOptions(pod),
		Seccomp:                  seccomp,
		NoNewPrivs:               securitycontext.AddNoNewPrivileges(effective),
		MaskedPaths:              securitycontext.ConvertToRuntimeMaskedPaths(effective.ProcMount),
		ReadonlyPaths:            securitycontext.ConvertToRuntimeReadonlyPaths(effective.ProcMount),
		Privileged:               isTrue(effective.Privileged),
		ReadonlyRootfs:           isTrue(effective.ReadOnlyRootFilesystem),
		RunAsUser:                int64Value(cmp.Or(effective.RunAsUser, user.uid)),
		RunAsGroup:               int64Value(effective.RunAsGroup),
		SupplementalGroups:       supplementalGroups(sc),
		SupplementalGroupsPolicy: supplementalGroupsPolicy(sc),
		SelinuxOptions:           convertSELinuxOptions(effective.SELinuxOptions),
	}
	if s.RunAsUser == nil {
		s.RunAsUsername = user.name
	}

	//lint:ignore SA1019 containerd before 2.0 reads nothing else
	s.Apparmor, s.ApparmorProfile = apparmorProfile(pod, c)
	if effective.Capabilities != nil {
		s.Capabilities = &cri.Capability{
			AddCapabilities:  capabilityNames(effective.Capabilities.Add),
			DropCapabilities: capabilityNames(effective.Capabilities.Drop),
		}
	}
	return s, nil
}

func int64Value(n *int64) *cri.Int64Value {
	if n == nil {
		return nil
	}
	return &cri.Int64Value{Value: *n}
}

// supplementalGroups returns a new slice with the pod's fsGroup and supplementalGroups.
func supplementalGroups(sc *v1.PodSecurityContext) []int64 {
	if sc.FSGroup == nil {
		return slices.Clone(sc.SupplementalGroups)
	}
	return append([]int64{*sc.FSGroup}, sc.SupplementalGroups...)
}

func supplementalGroupsPolicy(sc *v1.PodSecurityContext) cri.SupplementalGroupsPolicy {
	if sc.SupplementalGroupsPolicy == nil {
		return cri.SupplementalGroupsPolicy_Merge
	}
	return cri.SupplementalGroupsPolicy(cri.SupplementalGroupsPolicy_value[string(*sc.SupplementalGroupsPolicy)])
}

func convertSELinuxOptions(o *v1.SELinuxOptions) *cri.SELinuxOption {
	if o == nil {
		return nil
	}
	return &cri.SELinuxOption{User: o.User, Role: o.Role, Type: o.Type, Level: o.Level}
}

// apparmorProfile returns a container's AppArmor profile, both in the current form and as the deprecated string that
// containerd before 2.0 reads. Admission has already rejected pods that ask for a profile on a host without AppArmor.
func apparmorProfile(pod *v1.Pod, c *v1.Container) (*cri.SecurityProfile, string) {
	profile := apparmor.GetProfile(pod, c)
	switch {
	case profile == nil:
		return nil, ""
	case profile.Type == v1.AppArmorProfileTypeRuntimeDefault:
		return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_RuntimeDefault},
			v1.DeprecatedAppArmorBetaProfileRuntimeDefault
	case profile.Type == v1.AppArmorProfileTypeLocalhost && profile.LocalhostProfile != nil:
		return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_Localhost, LocalhostRef: *profile.LocalhostProfile},
			v1.DeprecatedAppArmorBetaProfileNamePrefix + *profile.LocalhostProfile
	}
	return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_Unconfined},
		v1.DeprecatedAppArmorBetaProfileNameUnconfined
}

func capabilityNames(list []v1.Capability) []string {
	var names []string
	for _, c := range list {
		names = append(names, string(c))
	}
	return names
}

// checkNonRoot returns an error if a container must not run as root but would, or might.
func checkNonRoot(pod *v1.Pod, c *v1.Container, effective *v1.SecurityContext, user imageUser) error {
	where := fmt.Sprintf("(pod: %q, container: %s)", formatPod(pod), c.Name)
	switch {
	case !isTrue(effective.RunAsNonRoot):
		return nil
	case effective.RunAsUser != nil && *effective.RunAsUser == 0:
		return fmt.Errorf("container's runAsUser breaks non-root policy %s", where)
	case effective.RunAsUser != nil:
		return nil
	case user.uid == nil && user.name != "":
		return fmt.Errorf("container has runAsNonRoot and image has non-numeric user (%s), cannot verify user is non-root %s",
			user.name, where)
	case user.uid == nil || *user.uid == 0:
		return fmt.Errorf("container has runAsNonRoot and image will run as root %s", where)
	}
	return nil
}

// formatPod names a pod in messages as upstream does (pkg/kubelet/util/format).
func formatPod(pod *v1.Pod) string { return fmt.Sprintf("%s_%s(%s)", pod.Name, pod.Namespace, pod.UID) }

// seccompProfile returns the container's seccomp profile, falling back to the pod's and then to Unconfined. Profiles of
// type Localhost are files in Config.SeccompDir.
func (g *podConfigGenerator) seccompProfile(pod *v1.Pod, c *v1.Container) (*cri.SecurityProfile, error) {
	var profile *v1.SeccompProfile
	if pod.Spec.SecurityContext != nil {
		profile = pod.Spec.SecurityContext.SeccompProfile
	}
	if c.SecurityContext != nil && c.SecurityContext.SeccompProfile != nil {
		profile = c.SecurityContext.SeccompProfile
	}

	switch {
	case profile == nil || profile.Type == v1.SeccompProfileTypeUnconfined:
		return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_Unconfined}, nil
	case profile.Type == v1.SeccompProfileTypeRuntimeDefault:
		return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_RuntimeDefault}, nil
	case profile.LocalhostProfile != nil:
		// Cleaning the name as an absolute path removes any "..", so the path stays inside seccompDir.
		path := filepath.Join(g.seccompDir, filepath.Clean("/"+*profile.LocalhostProfile))
		return &cri.SecurityProfile{ProfileType: cri.SecurityProfile_Localhost, LocalhostRef: path}, nil
	}
	return nil, fmt.Errorf("seccomp profile of type %q is not complete", profile.Type)
}

func isTrue(b *bool) bool { return b != nil && *b }
