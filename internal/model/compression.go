package model

import "regexp"

// Compression says which responses are compressed. A client that accepts both encodings gets brotli.
type Compression struct {
	Gzip, Brotli     *CompressionOptions // nil disables the encoding
	NoGzipUserAgents *regexp.Regexp      // clients with a matching User-Agent get no gzip; may be nil
}

// CompressionOptions holds the settings for gzip or brotli.
type CompressionOptions struct {
	Level     int
	MinLength int64    // responses that are known to be shorter are not compressed
	Types     []string // lower-case media types; "*" matches all responses
}
