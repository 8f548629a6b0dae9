// Package stress runs real members with broken networks, failing disks, little memory and malicious clients. All its
// tests require Linux and the build tag long, and most require root.
package stress
