package model

import "cmp"

// PublishService returns the Service of ingress-nginx whose address its Ingresses show; zero if it is not known. The
// manifests and charts give it the name of the ConfigMap.
func (c *ProxyConfig) PublishService() ServiceName {
	return cmp.Or(c.Flags.PublishService, c.ConfigMap)
}
