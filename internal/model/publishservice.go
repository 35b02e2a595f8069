package model

import "cmp"

// PublishService returns the ingress-nginx Service whose address appears in the status of the class's Ingresses, or the
// zero name if it is unknown. Without --publish-service, it returns the name of the ConfigMap, because the official
// manifests and charts use the same name for both.
func (c *ProxyConfig) PublishService() ServiceName {
	return cmp.Or(c.Flags.PublishService, c.ConfigMap)
}
