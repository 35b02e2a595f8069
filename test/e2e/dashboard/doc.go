// Package dashboard tests the page of `minato dashboard` in Chromium, in a network namespace without an uplink. With
// MINATO_SCREENSHOTS=FOLDER, the tests keep pictures of the page there.
package dashboard
