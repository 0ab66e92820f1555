# Lines of this release's examples that later programs print differently, each with its reason.

# A new cluster starts at the newest version.
s/^the cluster is already at version 4$/the cluster is already at version .../

# `revert` warns that the rollout of its prefix is halted.
s/^\$ distdbctl revert --prefix config\/web\/ 2$/& 2>\&1 | grep -v 'web is halted'/
