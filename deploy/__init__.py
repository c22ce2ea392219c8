"""Running and operating a node: configuration, composition root and command line."""

VERSION = "0.1.0"
