// Package importer downloads files from hubs, buckets and URLs.
//
// [Resolve] determines what a request would download, and [Remote.Download] writes the files into a
// chunk.Import. A download resumes after a failure, and verifies the checksums that are known.
//
// Package content handles the RPC and stores the result. See "Imports" in agent/content/DESIGN.md.
package importer
