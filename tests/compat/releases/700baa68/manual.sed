# Lines of this release's examples that later programs print differently, each with its reason.
