// Package rounds holds the rules for a pb.SiteRun, the record of a job that trains across sites. The
// package is pure. Package fsm stores the record, and the Python class llmos.torch.Sites is the client.
//
// The shared weights of a run are a snapshot plus the mean contribution of each later round. Every site
// computes them in the same way, so the weights themselves cross the network only in snapshots.
//
// A round has these steps:
//
//  1. A site that has the weights of the last closed round joins the next round. The join reserves version
//     numbers for the site's contribution, and for a snapshot if one is due.
//  2. The site trains. Each of its processes then stores one part of the contribution on its own node, as a
//     version of the run's hidden artifact.
//  3. Package replication copies each part to a node outside the site. A contribution is announced once all
//     its parts have such a copy, so the loss of the site cannot block the others.
//  4. The leader closes the round when all awaited sites have announced, or a grace period after the first
//     announcement. It awaits the previous round's members and the sites that have joined, while they run
//     on reachable nodes. A returning site also gets the time by which it has joined late. The close leaves
//     out invalid contributions.
//  5. Each process fetches its part of every contribution, and applies the mean.
//
// An AdvanceRun command first discards the open uploads that predate a restore, and the contributions that have
// lost a part. Their sites then join the round again.
//
// The record counts the rounds in a row that have left out a site. The site fails when that count reaches a
// limit. The count outlives a restart, so the others wait in vain only a few times, however many retries the job has.
//
// A site that has missed rounds applies them in order, after a snapshot if that is necessary or cheaper.
// A run keeps two snapshots and the rounds after the older one, so a site can finish the download of a
// snapshot while the next one arrives.
package rounds
