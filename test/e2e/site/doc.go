// Package site builds the manual with MkDocs, and opens it in Chromium, in a network namespace without an uplink. With
// MINATO_SCREENSHOTS=FOLDER, the tests keep pictures of the search and the diagrams there.
package site
