package model

import "cmp"

// PublishService returns the Service of ingress-nginx whose address goes into the status of Ingresses. If
// --publish-service is not set, it assumes that the Service has the same name as the ConfigMap, as in the official
// manifests and charts. The result is zero if neither is known.
func (c *ProxyConfig) PublishService() ServiceName {
	return cmp.Or(c.Flags.PublishService, c.ConfigMap)
}
