package source

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

// An ingress class is "taken over" if minato serves it in place of another controller, usually ingress-nginx. This file
// builds the settings of such a class, and decides which Ingresses belong to it.

// buildClassSettings returns the settings of a class that minato serves in place of ingress-nginx. They come from that
// controller's ConfigMap, which may be nil, from its flags, and from the objects that these two refer to.
func (j *joiner) buildClassSettings(class string, configMap *nginx.GlobalConfig) *nginx.GlobalConfig {
	classFlags := j.Restrictions.ClassFlags(class)
	flags := classFlags
	if j.Restrictions.NoExternalNames { // apply minato's ban on ExternalName Services to streams and snippets too
		flags = append(slices.Clip(classFlags), "--disable-svc-external-name")
	}

	base := cmp.Or(configMap, new(nginx.GlobalConfig))
	settings := base.ForClass(class, flags, j.Restrictions.ClassDefaults(class), j.lookupConfigMap)

	controller := j.controllerName(class)
	looksLikeNginx := configMap != nil || len(classFlags) > 0 || strings.Contains(controller, "nginx")
	settings.MaybeOtherController = isOtherController(controller) || !looksLikeNginx

	// Resolve --default-ssl-certificate, except with TakeOverAll, which reads no Secrets.
	if name := settings.Flags.DefaultCertificate; name != (model.ObjectName{}) && !j.Restrictions.TakeOverAll {
		secret := j.lookupSecret(name)
		settings.DefaultCertificate = secret.Certificate
		if secret.Certificate == nil {
			settings.Findings.Add(model.SecretUnusable.Sharedf("%s", describeUnusableDefaultCert(secret)))
		}
	}

	j.Restrictions.applyPlacement(&settings.ProxyConfig)
	return settings
}

// lookupConfigMap returns the data of a ConfigMap, or the reason why it is unavailable. It is a nginx.ConfigMapLookup.
func (j *joiner) lookupConfigMap(name model.ObjectName) (data map[string]string, problem string, forbidden bool) {
	configMap := j.IngressConfigMaps.byName[name]
	switch {
	case configMap == nil && !gateway.IsInvalidName(name) && !j.IngressConfigMaps.isLoaded(name):
		return nil, "", false // not an error: the ConfigMap is still being fetched
	case configMap == nil:
		return nil, reasonNoConfigMap, false
	case configMap.isMissing:
		return nil, configMap.headersProblem, configMap.isForbidden
	default:
		return configMap.data, "", false
	}
}

// ClassConfigMapRefs returns the ConfigMaps that the settings of an ingress class refer to.
func ClassConfigMapRefs(config *model.ProxyConfig) []model.ObjectName {
	return slices.DeleteFunc(slices.Clone(config.ReferencedConfigMaps), gateway.IsInvalidName)
}

// ClassSecretRefs returns the Secrets that the settings of an ingress class refer to.
func ClassSecretRefs(config *model.ProxyConfig) []model.ObjectName {
	return slices.DeleteFunc([]model.ObjectName{config.Flags.DefaultCertificate}, gateway.IsInvalidName)
}

// invalidateSettings drops the cached settings of every class that depends on a changed IngressClass, ConfigMap or
// Secret. It reports whether it dropped any.
func (c *controllerState) invalidateSettings(
	classChanged, configMapChanged, secretChanged func(model.ObjectName) bool,
) (invalidated bool) {
	for class, config := range c.byClass {
		stale := classChanged(model.ObjectName{Name: class}) ||
			slices.ContainsFunc(config.settings.ReferencedConfigMaps, configMapChanged) ||
			secretChanged(config.settings.Flags.DefaultCertificate)
		if stale {
			config.settings = nil
			c.byClass[class] = config
			invalidated = true
		}
	}
	return invalidated
}

// takenOverConfigs returns the settings of the classes that minato serves in place of another controller. It omits
// classes whose settings are not loaded yet.
func (j *joiner) takenOverConfigs() []*model.ProxyConfig {
	var configs []*model.ProxyConfig
	for _, name := range j.Restrictions.TakenOverClasses() {
		if class := j.IngressClasses.byName[model.ObjectName{Name: name}]; class != nil && class.Served {
			// The IngressClass already belongs to minato, so there is nothing to take over.
			continue
		}
		if controller := j.controllerForClass(name); controller.settings != nil {
			configs = append(configs, &controller.settings.ProxyConfig)
		}
	}
	return configs
}

// classRefsLoaded reports whether all ConfigMaps and Secrets that ingress classes refer to have been loaded.
func (j *joiner) classRefsLoaded() bool {
	configs := append(j.takenOverConfigs(), j.classParameters()...)
	for _, config := range configs {
		if !j.IngressConfigMaps.allLoaded(ClassConfigMapRefs(config)) || !j.NamedSecrets.allLoaded(ClassSecretRefs(config)) {
			return false
		}
	}
	return true
}

// classForClasslessIngresses returns the first class whose former controller also served Ingresses without a class, or
// "" if there is none.
func (j *joiner) classForClasslessIngresses() string {
	for _, config := range j.takenOverConfigs() {
		if config.Flags.WatchWithoutClass {
			return config.Class
		}
	}
	return ""
}

// exclusionReason returns a message if ingress-nginx would skip an Ingress because of one of its flags, such as
// --watch-namespace. Otherwise it returns "".
func exclusionReason(ing *model.Ingress) string {
	if ing.TakenOverConfig == nil {
		return ""
	}

	const prefix = "minato does not serve this Ingress, because ingress-nginx does not with its flag "
	flags := &ing.TakenOverConfig.Flags
	switch {
	case flags.WatchNamespace != "" && flags.WatchNamespace != ing.Name.Namespace:
		return prefix + "--watch-namespace=" + flags.WatchNamespace
	case flags.NoCatchAll && ing.DefaultBackend != nil:
		return prefix + "--disable-catch-all; remove spec.defaultBackend"
	}
	return ""
}

// describeUnusableDefaultCert returns the warning for a default certificate Secret that has no usable certificate.
func describeUnusableDefaultCert(secret *SecretObject) string {
	return fmt.Sprintf("Secret %s, which --default-ssl-certificate names, cannot be used (%s), so clients get a "+
		"certificate that they do not trust", secret.Name, secret.Problem)
}

// controllerName returns spec.controller of an IngressClass. If that is unknown, it returns the name of the class.
func (j *joiner) controllerName(class string) string {
	if c := j.IngressClasses.byName[model.ObjectName{Name: class}]; c != nil {
		return cmp.Or(c.controller, class)
	}
	return class
}
