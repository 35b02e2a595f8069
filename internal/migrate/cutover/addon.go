package cutover

import (
	"context"
	"errors"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/migrate/kubeadm"
	"minato/internal/migrate/preflight"
)

// addonSettings updates the settings through which the Kubernetes distribution manages kube-proxy and CoreDNS.
type addonSettings struct{ *env }

// editableKubeadmConfig returns the cluster's kubeadm configuration, and whether add-ons can be disabled in it.
func (a addonSettings) editableKubeadmConfig() (kubeadm.Config, bool) {
	data := a.cluster.ConfigMaps.Data(preflight.SystemNamespace, kubeadm.ConfigMapName)
	config, err := kubeadm.Parse(data[kubeadm.ConfigMapKey])
	return config, err == nil && config.CanDisable()
}

func (a addonSettings) isDisabled(component preflight.Component) bool {
	config, _ := a.editableKubeadmConfig()
	return config.IsDisabled(string(component))
}

// setDisabled tells `kubeadm upgrade` whether to skip the kube-proxy or CoreDNS add-on. It enables an add-on only if a
// switch had disabled it. Other tools have their own reasons: Kubespray, for example, installs its own CoreDNS.
func (a addonSettings) setDisabled(ctx context.Context, component preflight.Component, disabled bool) error {
	if _, editable := a.editableKubeadmConfig(); !editable || component == preflight.Ingress {
		return nil
	}

	addon := string(component)
	savedKey := savedStateAnnotation + "-" + addon
	api := a.Client.CoreV1().ConfigMaps(preflight.SystemNamespace)
	_, err := patchObject(ctx, a.env, api, kubeadm.ConfigMapName, func(configMap *corev1.ConfigMap) error {
		// Disabling the add-on saves the original configuration in an annotation, and enabling removes the annotation.
		text := configMap.Data[kubeadm.ConfigMapKey]
		original, disabledBySwitch := configMap.Annotations[savedKey]
		if !disabled {
			delete(configMap.Annotations, savedKey)
		}

		edited, err := kubeadm.SetDisabled(text, addon, disabled)
		textAfterSwitch, _ := kubeadm.SetDisabled(original, addon, true)
		switch {
		case err != nil: // only warn: this setting matters only for `kubeadm upgrade`
			a.logf("warning: %v", err)
			return nil
		// The add-on already has the wanted state.
		case edited == text:
			return nil
		case disabled:
			setAnnotation(configMap, savedKey, text)
		case !disabledBySwitch:
			a.logf("%s: %[1]s.disabled stays true in ConfigMap %s, because no switch has set it",
				component, kubeadm.ConfigMapName)
			return nil
		case textAfterSwitch == text: // nobody has edited the text since the switch, so restore it byte for byte
			edited = original
		}

		a.logf("%s: setting %s.disabled to %t in ConfigMap %s", component, addon, disabled, kubeadm.ConfigMapName)
		configMap.Data[kubeadm.ConfigMapKey] = edited
		return nil
	})
	return err
}

// updateHealthLabels removes the label k8s-app from a stopped kube-proxy or CoreDNS, and restores it on a running one.
// Otherwise a health check such as `talosctl health` would wait for pods of the stopped workload. On distributions
// without such a check the label stays, because kubeadm finds CoreDNS by it.
func (a addonSettings) updateHealthLabels(ctx context.Context, component preflight.Component) error {
	api := a.Client.AppsV1()
	if !a.cluster.HealthCheckCountsPods() {
		return nil
	}

	var errs []error
	switch component {
	case preflight.Proxy:
		for _, set := range a.cluster.KubeProxies() {
			err := mutateObject(ctx, a.env, api.DaemonSets(set.Namespace), set.Name, func(d *appsv1.DaemonSet) {
				setAppLabelHidden(&d.ObjectMeta, preflight.IsStopped(d))
			})
			errs = append(errs, err)
		}
	case preflight.DNS:
		for _, coreDNS := range a.cluster.CoreDNS() {
			err := mutateObject(ctx, a.env, api.Deployments(coreDNS.Namespace), coreDNS.Name, func(d *appsv1.Deployment) {
				setAppLabelHidden(&d.ObjectMeta, preflight.Replicas(d) == 0)
			})
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// setAppLabelHidden moves preflight.AppLabel into an annotation if hidden is true, and back into the labels otherwise.
func setAppLabelHidden(meta *metav1.ObjectMeta, hidden bool) {
	const savedKey = savedStateAnnotation + "-label"
	if value, found := meta.Labels[preflight.AppLabel]; found && hidden {
		setAnnotation(meta, savedKey, value)
		delete(meta.Labels, preflight.AppLabel)
	}
	if value, found := meta.Annotations[savedKey]; found && !hidden {
		metav1.SetMetaDataLabel(meta, preflight.AppLabel, value)
		delete(meta.Annotations, savedKey)
	}
}
