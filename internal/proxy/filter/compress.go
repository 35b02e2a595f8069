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

// compressBody compresses the response of a backend by the rules of nginx. As there, the answer to HEAD has the header
// that GET would get.
func compressBody(x *exchange) {
	if x.proxyConfig == nil || x.proxyConfig.Compression == nil || !x.isCompressible() {
		return
	}

	c := x.proxyConfig.Compression
	res := &x.response
	asked := x.in.Header
	brotli, gzip := matchesTypeAndLength(c.Brotli, res), matchesTypeAndLength(c.Gzip, res)
	if (brotli || gzip) && !res.Header.HasToken("Vary", "Accept-Encoding") {
		res.Header = slices.Insert(res.Header, 0, message.Field{Name: "Vary", Value: "Accept-Encoding"})
	}
	if (brotli && x.tryCompress(compress.Brotli, c.Brotli.Level)) || !gzip || x.in.Protocol == "HTTP/1.0" {
		return
	}
	if agent, named := asked.Lookup("User-Agent"); !named || c.NoGzipUserAgents == nil ||
		!c.NoGzipUserAgents.MatchString(agent) {
		x.tryCompress(compress.Gzip, c.Gzip.Level)
	}
}

func (x *exchange) isCompressible() bool {
	res := &x.response
	switch res.Status {
	case http.StatusOK, http.StatusForbidden, http.StatusNotFound:
		return res.Body.Stream != nil && res.Header.Get("Content-Encoding") == "" && !isGRPC(res.Header)
	}
	return false
}

// matchesTypeAndLength reports whether an encoding, which may be nil, is for a response of this type and length.
func matchesTypeAndLength(e *model.CompressionOptions, res *message.Response) bool {
	if e == nil || (res.Body.Length != message.UnknownLength && res.Body.Length < e.MinLength) {
		return false
	}
	kind, parameters, has := strings.Cut(res.Header.Get("Content-Type"), ";")
	name, _, _ := strings.Cut(strings.TrimSpace(parameters), "=")
	known := !has || strings.EqualFold(name, "charset") // nginx takes other parameters for a part of the type
	return slices.ContainsFunc(e.Types, func(t string) bool { return t == "*" || (known && strings.EqualFold(t, kind)) })
}

// tryCompress compresses the response if the client accepts the coding, and an encoder is free.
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

	body.Length = message.UnknownLength
	h.Set("Content-Encoding", encoding.String())
	h.Del("Accept-Ranges")
	weakenETag(h)
	return true
}

// acceptsEncoding reports whether Accept-Encoding names a coding with a weight above 0. As in nginx, "*" names none.
func acceptsEncoding(list, coding string) bool {
	for part := range strings.SplitSeq(list, ",") {
		name, weight, weighted := strings.Cut(part, ";")
		if strings.EqualFold(strings.TrimSpace(name), coding) {
			q, err := strconv.ParseFloat(strings.TrimLeft(strings.TrimSpace(weight), "qQ="), 64)
			return !weighted || (err == nil && q > 0)
		}
	}
	return false
}
