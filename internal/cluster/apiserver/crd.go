package apiserver

import (
	"fmt"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/apiserver"
	"k8s.io/apimachinery/pkg/runtime"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/apiserver/pkg/util/webhook"
)

// buildCRDServer builds the server of custom resource definitions and custom resources. It gets the requests that the
// main server does not know.
func (s *Server) buildCRDServer(main *genericapiserver.Config) (*apiextensions.CustomResourceDefinitions, error) {
	// Copy the main server's configuration, without its hooks and with the resources and storage of CRDs.
	cfg := *main
	cfg.PostStartHooks = map[string]genericapiserver.PostStartHookConfigEntry{}
	cfg.MergedResourceConfig = apiextensions.DefaultAPIResourceConfigSource()
	cfg.RESTOptionsGetter = storageOptions{
		store:     s.store,
		scheme:    apiextensions.Scheme,
		codecs:    apiextensions.Codecs,
		mediaType: runtime.ContentTypeJSON,
	}

	config := apiextensions.Config{
		GenericConfig: &genericapiserver.RecommendedConfig{Config: cfg, SharedInformerFactory: s.informers},
		ExtraConfig: apiextensions.ExtraConfig{
			CRDRESTOptionsGetter: customResourceOptions{s.store, s.lazyCRDs},
			MasterCount:          1,
			ServiceResolver:      s.serviceResolver(),
			AuthResolverWrapper: webhook.NewDefaultAuthenticationInfoResolverWrapper(
				newPodTransport(s.cfg.Dial), nil, s.loopback, nil),
		},
	}

	crds, err := config.Complete().New(genericapiserver.NewEmptyDelegate())
	if err != nil {
		return nil, fmt.Errorf("make the server of custom resources: %w", err)
	}
	return crds, nil
}
