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

// addons are kube-proxy and CoreDNS as the distribution knows them.
type addons struct{ *env }

func (a addons) editableKubeadmConfig() (kubeadm.Config, bool) {
	config, err := kubeadm.Parse(a.cluster.ConfigMaps.Data(preflight.SystemNamespace,
		kubeadm.ConfigMapName)[kubeadm.ConfigMapKey])
	return config, err == nil && config.CanDisable()
}

func (a addons) isDisabled(component preflight.Component) bool {
	config, _ := a.editableKubeadmConfig()
	return config.IsDisabled(string(component))
}

// setDisabled tells `kubeadm upgrade` whether to leave kube-proxy or CoreDNS alone. If nobody has changed the text in
// between, enabling restores it exactly. An add-on that somebody else has disabled stays so: Kubespray, for example,
// installs a CoreDNS of its own.
func (a addons) setDisabled(ctx context.Context, component preflight.Component, disabled bool) error {
	if _, editable := a.editableKubeadmConfig(); !editable || component == preflight.Ingress {
		return nil
	}

	addon := string(component)
	savedKey := savedStateAnnotation + "-" + addon
	api := a.Client.CoreV1().ConfigMaps(preflight.SystemNamespace)
	_, err := patchObject(ctx, a.env, api, kubeadm.ConfigMapName, func(o *corev1.ConfigMap) error {
		text := o.Data[kubeadm.ConfigMapKey]
		original, changedByUs := o.Annotations[savedKey]
		if !disabled {
			delete(o.Annotations, savedKey)
		}

		edited, err := kubeadm.SetDisabled(text, addon, disabled)
		switch again, _ := kubeadm.SetDisabled(original, addon, true); {
		case err != nil: // the cluster works without the edit
			a.logf("warning: %v", err)
			return nil
		case edited == text:
			return nil
		case disabled:
			setAnnotation(o, savedKey, text)
		case !changedByUs:
			a.logf("%s: %[1]s.disabled stays true in ConfigMap %s, because no switch has set it",
				component, kubeadm.ConfigMapName)
			return nil
		case again == text:
			edited = original
		}

		a.logf("%s: setting %s.disabled to %t in ConfigMap %s", component, addon, disabled, kubeadm.ConfigMapName)
		o.Data[kubeadm.ConfigMapKey] = edited
		return nil
	})
	return err
}

// updateHealthLabels hides the stopped workloads of a component from a health check that would wait for their pods, and shows it
// those that run again. Elsewhere the label stays: kubeadm finds CoreDNS by it.
func (a addons) updateHealthLabels(ctx context.Context, component preflight.Component) error {
	var errs []error
	switch api := a.Client.AppsV1(); {
	case !a.cluster.HealthCheckCountsPods():
	case component == preflight.Proxy:
		for _, d := range a.cluster.KubeProxies() {
			errs = append(errs, mutateObject(ctx, a.env, api.DaemonSets(d.Namespace), d.Name,
				func(d *appsv1.DaemonSet) { setAppLabelHidden(&d.ObjectMeta, preflight.IsStopped(d)) }))
		}
	case component == preflight.DNS:
		for _, d := range a.cluster.CoreDNS() {
			errs = append(errs, mutateObject(ctx, a.env, api.Deployments(d.Namespace), d.Name,
				func(d *appsv1.Deployment) { setAppLabelHidden(&d.ObjectMeta, preflight.Replicas(d) == 0) }))
		}
	}
	return errors.Join(errs...)
}

// setAppLabelHidden moves preflight.AppLabel into an annotation, or back.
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
