# Lines of this release's examples that later programs print differently, each with its reason.

# A new cluster starts at the newest version.
s/^the cluster is already at version 4$/the cluster is already at version .../
