"""Parser for user-defined types: CREATE TYPE, ALTER TYPE, CREATE DOMAIN and ALTER DOMAIN."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.extensions import ExtensionParser


class UserTypeParser(ExtensionParser):
    """Productions for DDL on types and domains."""

    __slots__ = ()

    def create_type(self, position: int) -> ast.Statement:
        """Parse CREATE TYPE, starting at the keyword TYPE."""
        self.expect("type")
        names = self.qualified_name()
        is_composite = self.type == "as" and self.ahead() == "("
        if self.accept("as") and is_composite:
            self.expect("(")
            attributes = []
            if self.type != ")":
                attributes.append(self.attribute())
                while self.accept(","):
                    attributes.append(self.attribute())
            self.expect(")")
            return ast.CreateComposite(names, attributes, position=position)
        if self.accept("enum"):
            self.expect("(")
            labels = []
            if self.type != ")":
                labels.append(self.string())
                while self.accept(","):
                    labels.append(self.string())
            self.expect(")")
            return ast.CreateEnum(names, labels, position=position)
        if self.accept("range"):
            self.expect("(")
            options = [self.range_option()]
            while self.accept(","):
                options.append(self.range_option())
            self.expect(")")
            return ast.CreateRange(names, options, position=position)
        self.skip_statement()
        return ast.UnsupportedStatement("CREATE TYPE of this kind", position=position)

    def range_option(self) -> ast.RangeOption:
        """Parse one `name = value` option of a range type."""
        position = self.position
        name = self.label()
        self.expect("=")
        if self.type in ("STRING", "INTEGER", "DECIMAL"):
            value = ast.TypeName([self.values[self.index]], position=position)
            self.advance()
        else:
            value = self.type_name()
        return ast.RangeOption(name, value, position=position)

    def attribute(self) -> ast.ColumnDefinition:
        """Parse an attribute of a composite type, `name type [COLLATE collation]`."""
        position = self.position
        result = ast.ColumnDefinition(self.name(), self.type_name(), position=position)
        if self.accept("collate"):
            result.collation = self.qualified_name()
        return result

    def attribute_action(self) -> ast.AttributeAction:
        """Parse ADD, DROP or ALTER ATTRIBUTE."""
        position = self.position
        verb = self.one_of("add", "drop", "alter")
        self.expect("attribute")
        if verb == "add":
            definition = self.attribute()
            result = ast.AttributeAction("add", definition.name, definition, position=position)
        elif verb == "drop":
            if_exists = self.if_exists()
            result = ast.AttributeAction("drop", self.name(), if_exists=if_exists, position=position)
        else:
            name = self.name()
            if self.accept("set"):
                self.expect("data")
            self.expect("type")
            definition = ast.ColumnDefinition(name, self.type_name(), position=position)
            if self.accept("collate"):
                definition.collation = self.qualified_name()
            result = ast.AttributeAction("alter", name, definition, position=position)
        self.cascade()
        return result

    def create_domain(self, position: int) -> ast.Statement:
        """Parse CREATE DOMAIN, starting at the keyword DOMAIN."""
        self.expect("domain")
        names = self.qualified_name()
        self.accept("as")
        type_name = self.type_name()
        column = ast.ColumnDefinition("", type_name, position=position)
        self.column_constraints(column)
        return ast.CreateDomain(names, type_name, column.constraints, column.collation, position=position)

    def alter_domain(self, position: int) -> ast.Statement:
        """Parse ALTER DOMAIN, starting at the keyword DOMAIN."""
        self.expect("domain")
        names = self.qualified_name()
        result = ast.AlterDomain(names, "drop default", position=position)
        if self.type == "set" and self.ahead() == "schema":
            self.expect("set", "schema")
            return ast.SetSchema("domain", self.name(), names=names, position=position)
        if self.accept("set"):
            if self.accept("not"):
                self.expect("null")
                result.action = "set not null"
            else:
                self.expect("default")
                result.action, result.expression = "set default", self.expression()
        elif self.accept("drop"):
            if self.accept("not"):
                self.expect("null")
                result.action = "drop not null"
            elif not self.accept("default"):
                self.expect("constraint")
                result.action, result.if_exists = "drop constraint", self.if_exists()
                result.constraint_name = self.name()
                result.cascade = self.cascade()
        elif self.accept("add"):
            result.action, result.constraint = "add constraint", self.domain_constraint()
        elif self.accept("validate"):
            self.expect("constraint")
            result.action, result.constraint_name = "validate constraint", self.name()
        elif self.type == "rename" and self.ahead() == "constraint":
            self.expect("rename", "constraint")
            result.action, result.constraint_name = "rename constraint", self.name()
            self.expect("to")
            result.new_name = self.name()
        else:
            return self.alter_named("domain", names, position)
        return result

    def domain_constraint(self) -> ast.Constraint:
        """Parse `[CONSTRAINT name] CHECK (...) [NOT VALID]`."""
        position = self.position
        name = self.name() if self.accept("constraint") else None
        self.expect("check", "(")
        result = ast.Constraint("check", name, expression=self.expression(), position=position)
        self.expect(")")
        if self.accept("not"):
            self.expect("valid")
            result.not_valid = True
        return result

    def alter_type(self, position: int) -> ast.Statement:
        """Parse ALTER TYPE, starting at the keyword TYPE."""
        self.expect("type")
        names = self.qualified_name()
        if self.type == "add" and self.ahead() == "value":
            self.expect("add", "value")
            result = ast.AlterEnum(names, position=position)
            result.if_not_exists = self.if_not_exists()
            result.label = self.string()
            if self.type in ("before", "after"):
                result.place = "before" if self.one_of("before", "after") == "before" else "after"
                result.neighbor = self.string()
            return result
        if self.type in ("add", "drop", "alter"):
            actions = [self.attribute_action()]
            while self.accept(","):
                actions.append(self.attribute_action())
            return ast.AlterComposite(names, actions, position=position)
        if self.type == "rename" and self.ahead() == "attribute":
            self.expect("rename", "attribute")
            action = ast.AttributeAction("rename", self.name(), position=self.position)
            self.expect("to")
            action.new_name = self.name()
            self.cascade()
            return ast.AlterComposite(names, [action], position=position)
        if self.type == "rename" and self.ahead() == "value":
            self.expect("rename", "value")
            old = self.string()
            self.expect("to")
            return ast.AlterEnum(names, self.string(), renamed=old, position=position)
        if self.type == "set" and self.ahead() == "schema":
            self.expect("set", "schema")
            return ast.SetSchema("type", self.name(), names=names, position=position)
        if self.type == "owner" or (self.type == "rename" and self.ahead() == "to"):
            return self.alter_named("type", names, position)
        self.skip_statement()
        return ast.UnsupportedStatement("ALTER TYPE of this kind", position=position)
