package registries

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"k8s.io/kubernetes/pkg/util/parsers"
)

// manifestCacheTTL is how long Diagnose avoids downloading the same manifest again. Docker Hub counts each manifest
// download against its pull limit, but not a HEAD, a blob or a rejected request.
const manifestCacheTTL = time.Hour

var (
	// failedDownloadPattern finds the digest of a manifest or a blob in containerd's error message.
	failedDownloadPattern = regexp.MustCompile(`(/manifests/|content descriptor )(\w+:[0-9a-f]+)`)
	// urlQueryPattern matches the query string of a URL, which may contain a token.
	urlQueryPattern = regexp.MustCompile(`\?[^\s"]+`)
)

// Diagnose finds the real cause of an image pull that failed with "not found". containerd reports only the response of
// the first host that it tried, which is always minato's local image mirror. Diagnose therefore repeats the failed
// request against the other hosts.
func (d *HostsDir) Diagnose(ctx context.Context, image string, login authn.Basic, message string) string {
	// The replicas of a workload fail at the same time. They share one diagnosis, to spare the registry's rate limit.
	key := fmt.Sprintf("%q", []string{image, login.Username, login.Password, message})
	shared := d.runningDiagnoses.DoChan(key, func() (any, error) {
		return d.diagnosePull(context.WithoutCancel(ctx), image, login, message), nil
	})

	select {
	case result := <-shared:
		return result.Val.(string)
	case <-ctx.Done():
		return message
	}
}

// diagnosePull does the work of Diagnose. It returns containerd's message if it finds no better cause.
func (d *HostsDir) diagnosePull(ctx context.Context, image string, login authn.Basic, message string) string {
	repository, tag, digest, err := parsers.ParseImageName(image)
	if err != nil {
		return message
	}

	// By default, repeat the first request of a pull, which resolves the image's name.
	p := pullProbe{method: http.MethodHead, objectPath: "manifests/" + cmp.Or(digest, tag), login: login}
	p.registry, p.repository, _ = strings.Cut(repository, "/")
	settings := d.settingsOf(p.registry)
	if settings.err != nil {
		return message + "; " + settings.err.Error()
	}

	action := "resolve the image"
	countsAsPull := false
	// A digest in the message means that the name was resolved, but a manifest or blob download failed. Repeat that
	// download instead.
	if failed := failedDownloadPattern.FindStringSubmatch(message); failed != nil {
		kind := "blob"
		if failed[1] == "/manifests/" {
			kind = "manifest"
			countsAsPull = true
		}
		digest = failed[2]
		p.method = http.MethodGet
		p.objectPath = kind + "s/" + digest
		action = "download " + kind + " " + digest
		message = action + ": the request failed, and containerd does not report the cause"
	}

	if countsAsPull && d.wasManifestDownloaded(digest) {
		return message
	}

	// Try the hosts in containerd's order. If one serves the object, there is no better cause to report.
	var causes []string
	var unchecked string
	missingEverywhere := p.method == http.MethodHead // stays true if the image really does not exist
	for _, h := range append(settings.hosts, settings.fallbackServer) {
		if !h.hasCapability("pull") || (digest == "" && !h.hasCapability("resolve")) {
			continue
		}

		err := p.send(ctx, h)
		if err == nil {
			if countsAsPull {
				d.recordManifestDownload(digest)
			}
			return message
		}

		if cause, status := describeError(err); cause != "" {
			causes = append(causes, fmt.Sprintf("%.400s", urlQueryPattern.ReplaceAllString(cause, "")))
			missingEverywhere = missingEverywhere && status == http.StatusNotFound
		} else if u, err := p.requestURL(h); err == nil {
			unchecked += "; " + u.Host + " was not checked, because minato cannot log in there"
		}
	}

	// If every host answers 404, containerd's "not found" is correct.
	if missingEverywhere || len(causes) == 0 {
		return message + unchecked
	}
	return action + ": " + strings.Join(causes, "; ") + unchecked
}

// settingsOf returns the settings that containerd uses for a registry, such as docker.io.
func (d *HostsDir) settingsOf(name string) registry {
	dirNames := []string{name} // in containerd's lookup order
	// For host:port, containerd first tries the directory host_port_.
	if i := strings.LastIndexByte(name, ':'); i > 0 {
		dirNames = []string{name[:i] + "_" + name[i+1:] + "_", name}
	}

	registries := readRegistries(d.SourceDir)
	for _, dirName := range dirNames {
		if r, ok := registries[dirName]; ok {
			return r
		}
	}
	return registries[defaultDirName]
}

// hasCapability reports whether containerd may use the host for an operation such as "pull".
func (h host) hasCapability(capability string) bool {
	return h.url == "" || len(h.Capabilities) == 0 ||
		slices.ContainsFunc(h.Capabilities, func(c string) bool { return strings.EqualFold(c, capability) })
}

// wasManifestDownloaded reports whether the manifest was downloaded within manifestCacheTTL. It also drops expired
// entries.
func (d *HostsDir) wasManifestDownloaded(digest string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.manifestDownloadedAt, func(_ string, at time.Time) bool { return time.Since(at) > manifestCacheTTL })
	return !d.manifestDownloadedAt[digest].IsZero()
}

func (d *HostsDir) recordManifestDownload(digest string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.manifestDownloadedAt == nil {
		d.manifestDownloadedAt = map[string]time.Time{}
	}
	d.manifestDownloadedAt[digest] = time.Now()
}

// describeError returns the cause and HTTP status of a rejected request or a failed connection. For any other error the
// cause is empty, because containerd might not have hit the same error.
//
// The cause names the host that failed, but omits URLs and error pages, which may contain tokens.
func describeError(err error) (cause string, status int) {
	if refused, ok := errors.AsType[*transport.Error](err); ok {
		status = refused.StatusCode
		cause = fmt.Sprintf("%s answers %d %s", refused.Request.URL.Host, status, http.StatusText(status))
		for _, e := range refused.Errors {
			cause += ": " + strings.ToLower(string(e.Code)) + ": " + e.Message
		}
	} else if failed, ok := errors.AsType[*url.Error](err); ok {
		if u, err := url.Parse(failed.URL); err == nil {
			cause = fmt.Sprintf("cannot reach %s: %v", u.Host, failed.Err)
		}
	}
	return cause, status
}
