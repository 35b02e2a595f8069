package apiserver

import (
	"context"
	"io"

	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	networkingv1 "k8s.io/api/networking/v1"
	resourcev1 "k8s.io/api/resource/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/warning"
)

const (
	noDrivers = "minato has no CSI drivers: this object is stored, but pods cannot use the volumes of such a driver"
	noLevels  = "minato treats all requests to the API alike: this object is stored, but has no effect"
	noDevices = "minato has no devices for pods: this object is stored, but pods with resourceClaims do not start"
)

// notEnforced has a warning for each resource that the API stores although nothing in minato acts on it.
var notEnforced = map[schema.GroupResource]string{
	storagev1.Resource("volumeattributesclasses"): noDrivers,
	storagev1.Resource("volumeattachments"):       noDrivers,
	storagev1.Resource("csidrivers"):              noDrivers,
	storagev1.Resource("csinodes"):                noDrivers,
	storagev1.Resource("csistoragecapacities"):    noDrivers,

	flowcontrolv1.Resource("flowschemas"):                 noLevels,
	flowcontrolv1.Resource("prioritylevelconfigurations"): noLevels,

	resourcev1.Resource("deviceclasses"):          noDevices,
	resourcev1.Resource("devicetaintrules"):       noDevices,
	resourcev1.Resource("resourceclaims"):         noDevices,
	resourcev1.Resource("resourceclaimtemplates"): noDevices,
	resourcev1.Resource("resourceslices"):         noDevices,
}

const notEnforcedPlugin = "NotEnforced"

func (s *Server) registerNotEnforced(plugins *admission.Plugins) {
	plugins.Register(notEnforcedPlugin, func(io.Reader) (admission.Interface, error) {
		return notEnforcedWarner{admission.NewHandler(admission.Create, admission.Update), s.cfg.PolicyWarning}, nil
	})
}

// notEnforcedWarner is an admission plugin that admits everything, and warns the client about objects that will have no
// effect.
type notEnforcedWarner struct {
	*admission.Handler
	policies func() string // may be nil
}

func (w notEnforcedWarner) Validate(ctx context.Context, a admission.Attributes, _ admission.ObjectInterfaces) error {
	if a.GetSubresource() != "" {
		return nil
	}
	resource := a.GetResource().GroupResource()
	text := notEnforced[resource]
	if resource == networkingv1.Resource("networkpolicies") && w.policies != nil {
		text = w.policies()
	}
	if text != "" {
		warning.AddWarning(ctx, "", text)
	}
	return nil
}
