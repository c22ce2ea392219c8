"""Mutation testing: measures how many small, random changes to the central modules their nearest tests notice.

mutmut supplies the changes. Its own runner cannot tell which tests reach a mutant inside a node, which is another
process. docs/internals/testing.md describes the command.
"""
