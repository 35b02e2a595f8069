package filter

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/compress"
	"minato/internal/proxy/message"
)

// compressBody compresses a backend's response with Brotli or gzip, following nginx's rules. As in nginx, a response to
// HEAD gets the same headers as a response to GET.
func compressBody(x *exchange) {
	if x.proxyConfig == nil || x.proxyConfig.Compression == nil || !x.isCompressible() {
		return
	}

	cfg := x.proxyConfig.Compression
	res := &x.response
	brotliEnabled := matchesTypeAndLength(cfg.Brotli, res)
	gzipEnabled := matchesTypeAndLength(cfg.Gzip, res)
	// Caches must know that the response depends on Accept-Encoding, even if this client gets it uncompressed.
	if (brotliEnabled || gzipEnabled) && !res.Header.HasToken("Vary", "Accept-Encoding") {
		res.Header = slices.Insert(res.Header, 0, message.Field{Name: "Vary", Value: "Accept-Encoding"})
	}

	if brotliEnabled && x.tryCompress(compress.Brotli, cfg.Brotli.Level) {
		return
	}

	// As in nginx, gzip is not used for HTTP/1.0, or for the user agents that the class excludes.
	if !gzipEnabled || x.in.Protocol == "HTTP/1.0" {
		return
	}
	userAgent, ok := x.in.Header.Lookup("User-Agent")
	if ok && cfg.NoGzipUserAgents != nil && cfg.NoGzipUserAgents.MatchString(userAgent) {
		return
	}
	x.tryCompress(compress.Gzip, cfg.Gzip.Level)
}

// isCompressible reports whether the response has a status that nginx compresses, and a streamed body that is neither
// encoded already nor gRPC.
func (x *exchange) isCompressible() bool {
	res := &x.response
	switch res.Status {
	case http.StatusOK, http.StatusForbidden, http.StatusNotFound:
		return res.Body.Stream != nil && res.Header.Get("Content-Encoding") == "" && !isGRPC(res.Header)
	}
	return false
}

// matchesTypeAndLength reports whether the response has one of the content types in opts, and is not known to be
// shorter than their minimum length. It returns false if opts is nil.
func matchesTypeAndLength(opts *model.CompressionOptions, res *message.Response) bool {
	if opts == nil {
		return false
	}
	if res.Body.Length != message.UnknownLength && res.Body.Length < opts.MinLength {
		return false
	}

	// nginx ignores a charset, but treats any other parameter as part of the type.
	mediaType, params, hasParams := strings.Cut(res.Header.Get("Content-Type"), ";")
	firstParam, _, _ := strings.Cut(strings.TrimSpace(params), "=")
	isPlainType := !hasParams || strings.EqualFold(firstParam, "charset")

	return slices.ContainsFunc(opts.Types, func(wanted string) bool {
		return wanted == "*" || (isPlainType && strings.EqualFold(wanted, mediaType))
	})
}

// tryCompress compresses the response if the client accepts the encoding and an encoder is available.
func (x *exchange) tryCompress(encoding compress.Encoding, level int) (compressed bool) {
	body := &x.response.Body
	h := &x.response.Header
	if !acceptsEncoding(x.in.Header.Get("Accept-Encoding"), encoding.String()) {
		return false
	}

	if x.in.Method != http.MethodHead {
		encoded := x.chain.encoders.Encode(encoding, level, body.Stream)
		if encoded == nil {
			return false
		}
		body.Stream = encoded
	}

	// The length, byte ranges and strong ETag of the original body no longer apply.
	body.Length = message.UnknownLength
	h.Set("Content-Encoding", encoding.String())
	h.Del("Accept-Ranges")
	weakenETag(h)
	return true
}

// acceptsEncoding reports whether an Accept-Encoding value lists the encoding with a q-value above 0. As in nginx, "*"
// matches nothing.
func acceptsEncoding(acceptEncoding, encoding string) bool {
	for entry := range strings.SplitSeq(acceptEncoding, ",") {
		name, weight, hasWeight := strings.Cut(entry, ";")
		if !strings.EqualFold(strings.TrimSpace(name), encoding) {
			continue
		}

		weight = strings.TrimLeft(strings.TrimSpace(weight), "qQ=")
		q, err := strconv.ParseFloat(weight, 64)
		return !hasWeight || (err == nil && q > 0)
	}
	return false
}
