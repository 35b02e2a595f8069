package helm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// pullChart downloads a chart from an OCI registry anonymously.
func (c *client) pullChart(u *url.URL, version string, plainHTTP bool) ([]byte, error) {
	var options []name.Option
	if plainHTTP {
		options = append(options, name.Insecure)
	}

	repository, err := name.NewRepository(u.Host+"/"+strings.Trim(u.Path, "/"), options...)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(c.ctx, downloadTimeout)
	defer cancel()

	archive, err := pullChartLayer(repository, version, remote.WithTransport(c), remote.WithContext(ctx))
	if refused, ok := errors.AsType[*transport.Error](err); ok { // its message would include the response body
		err = statusError(u, refused.StatusCode)
	} else if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err
	}
	return archive, err
}

// pullChartLayer resolves a version to a tag or digest, and returns the chart archive from that OCI artifact. Tags
// cannot contain "+", so Helm writes it as "_".
func pullChartLayer(repository name.Repository, version string, options ...remote.Option) ([]byte, error) {
	version = strings.ReplaceAll(version, "_", "+")
	if !isExactVersion(version) {
		tags, err := remote.List(repository, options...)
		if err != nil {
			return nil, err
		}
		for i, tag := range tags {
			tags[i] = strings.ReplaceAll(tag, "_", "+")
		}
		i := chooseVersion(tags, version)
		if i < 0 {
			return nil, errNoVersion
		}
		version = tags[i]
	}

	var ref name.Reference = repository.Tag(strings.ReplaceAll(version, "+", "_"))
	if strings.Contains(version, ":") {
		ref = repository.Digest(version)
	}

	artifact, err := remote.Image(ref, options...)
	if err != nil {
		return nil, err
	}

	layers, err := artifact.Layers()
	if err != nil {
		return nil, err
	}

	for _, layer := range layers {
		if kind, _ := layer.MediaType(); strings.HasSuffix(string(kind), "tar+gzip") {
			content, err := layer.Compressed() // checks the digest
			if err != nil {
				return nil, err
			}
			defer content.Close()
			return io.ReadAll(content)
		}
	}
	return nil, fmt.Errorf("%s is no chart", ref.Identifier())
}
