// Package docs checks the documents. With the build tag long, it also runs their commands and compares the output.
package docs
