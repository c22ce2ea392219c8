"""The simulation of a whole fleet. See DESIGN.md."""
