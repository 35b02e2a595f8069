package filter

import (
	"net/http"
	"strings"
)

// convertErrorToGRPC turns an error that the proxy generated into a gRPC status, if the request came from a gRPC client
// of a Gateway.
func convertErrorToGRPC(x *exchange) {
	if x.responseSource != fromProxyError || x.gateway == nil {
		return
	}
	contentType := x.in.Header.Get("Content-Type")
	if contentType != "application/grpc" && !strings.HasPrefix(contentType, "application/grpc+") {
		return
	}

	// gRPC reports errors in headers, with HTTP status 200. Logs and metrics keep the original status.
	x.loggedStatus = x.response.Status
	grpcMessage := strings.ReplaceAll(strings.TrimSpace(string(x.response.Body.Bytes)), "\n", ": ")

	x.respondWith(http.StatusOK)
	x.response.Header.Add("Content-Type", "application/grpc")
	x.response.Header.Add("Grpc-Status", grpcStatus(x.loggedStatus))
	x.response.Header.Add("Grpc-Message", grpcMessage)
}

// grpcStatus maps an HTTP error status to the value of the Grpc-Status header.
func grpcStatus(status int) string {
	switch status {
	case http.StatusUnauthorized:
		return "16" // UNAUTHENTICATED
	case http.StatusForbidden:
		return "7" // PERMISSION_DENIED
	case http.StatusTooManyRequests, http.StatusRequestEntityTooLarge:
		return "8" // RESOURCE_EXHAUSTED
	case http.StatusNotFound:
		return "12" // UNIMPLEMENTED
	case http.StatusRequestTimeout, http.StatusGatewayTimeout:
		return "4" // DEADLINE_EXCEEDED
	case http.StatusMisdirectedRequest, http.StatusInternalServerError, http.StatusBadGateway,
		http.StatusServiceUnavailable:
		return "14" // UNAVAILABLE
	}
	return "13" // INTERNAL
}
