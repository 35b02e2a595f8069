// Package chart tests deploy/chart with Helm's own engine, and writes the plain manifests of deploy from it. It has a
// module of its own, so that minato does not depend on Helm.
package chart
