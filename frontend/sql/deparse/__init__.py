"""Conversion of syntax trees back to SQL text, for stored and displayed definitions."""
