//! What the catalog knows about types: their names, their parts, and what domains stand for.

use std::collections::BTreeSet;

use meridian_sql_types::error::state;
use meridian_sql_types::types::{BUILT_IN, TypeDescriptor, TypeKind};
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use super::contents::Search;
use super::terms::{Group, Term};
use super::{Catalog, Column, Domain, Extension, FIRST_OID, Object, PG_CATALOG, Table, UserType};

/// Leads to a part of a value: the position of a field at each level of nested composite types.
/// An array on the way stands for each of its elements.
pub type FieldPath = Vec<usize>;

/// Nested composite types can have exponentially many fields.
const MAX_NESTED_FIELDS: usize = 20_000;

impl Object {
    /// The type that it defines: for a table or view, that of its rows.
    pub fn ty(&self) -> Option<Oid> {
        match self {
            Self::Table(_) | Self::View(_) => Some(self.oid().row_type()),
            Self::Enum(found) => Some(found.oid),
            Self::Type(found) => Some(found.ty()),
            _ => None,
        }
    }

    /// The array type of an enum or a domain. Those of other types are computed from their OIDs.
    pub(super) fn stored_array(&self) -> Option<Oid> {
        match self {
            Self::Enum(found) => Some(found.array),
            _ => Some(self.as_type()?.as_domain()?.array),
        }
    }

    /// The composite type, domain or range type, if it is one.
    pub fn as_type(&self) -> Option<&UserType> {
        match self {
            Self::Type(found) => Some(found),
            _ => None,
        }
    }

    /// The types of its columns or attributes, or that over which it is a domain or a range.
    pub fn used_types(&self) -> impl Iterator<Item = Oid> {
        let over = self.as_type().and_then(UserType::as_domain);
        let columns = self.columns().map(|column| column.declared().oid);
        let range = self.as_type().and_then(UserType::as_range);
        columns
            .chain(over.map(|domain| domain.over.oid))
            .chain(range.map(|range| range.subtype))
    }
}

impl Catalog {
    /// The descriptor of a built-in or user-defined type.
    pub fn type_descriptor(&self, oid: Oid) -> Option<TypeDescriptor> {
        if oid.0 < FIRST_OID {
            return TypeDescriptor::built_in(oid);
        }
        let object = self.type_object(oid)?;
        if let Some(element) = self.element_type(oid) {
            return Some(TypeDescriptor::array(oid, element));
        }
        Some(match (object.as_enum(), self.domain(oid)) {
            (Some(found), _) => TypeDescriptor::enumeration(oid, found.array),
            (_, Some(domain)) => TypeDescriptor {
                oid,
                kind: TypeKind::Domain,
                category: self.type_descriptor(self.base_type(domain.over).oid)?.category,
                is_preferred: false,
                array: Some(domain.array),
            },
            _ if oid.is_composite() => TypeDescriptor::composite(oid),
            _ => TypeDescriptor::range(oid, self.subtype(oid)?),
        })
    }

    /// The type of the elements of any array type.
    pub fn element_type(&self, array: Oid) -> Option<Oid> {
        array.element().or_else(|| self.stored_element(array))
    }

    /// The enum or the domain that has this array type.
    fn stored_element(&self, array: Oid) -> Option<Oid> {
        // Values ask for each row, so most types must not need a search.
        if array.0 < FIRST_OID || array.defining_object().is_some() || self.object(array).is_some() {
            return None;
        }
        self.holders(array)
            .find(|object| object.stored_array() == Some(array))
            .map(Object::oid)
    }

    /// The object that defines a type, or the elements of an array.
    pub fn type_object(&self, ty: Oid) -> Option<&Object> {
        let ty = self.element_type(ty).unwrap_or(ty);
        let object = self.object(ty.defining_object().unwrap_or(ty))?;
        (object.ty()? == ty.range().unwrap_or(ty)).then_some(&**object)
    }

    /// The object or the extension without which a type would not exist.
    pub fn type_holder(&self, ty: Oid) -> Option<Oid> {
        match ty.extension() {
            Some(name) => self.extension(name).map(|(_, found)| found.oid),
            None => self.type_object(ty).map(Object::oid),
        }
    }

    /// An extension with its schema, if it was created.
    pub fn extension(&self, name: &str) -> Option<(Oid, &Extension)> {
        self.find(Term::Extension(name.to_owned())).find_map(|schema| {
            let mut extensions = schema.as_schema()?.extensions.iter();
            Some((
                schema.oid(),
                extensions.find(|found| found.name == name && !found.version.is_empty())?,
            ))
        })
    }

    /// The schema of an extension, if it was created.
    pub fn extension_schema(&self, name: &str) -> Option<Oid> {
        self.extension(name).map(|(schema, _)| schema)
    }

    /// The schema and the name of a type that is no array.
    pub fn type_name(&self, ty: Oid) -> Option<(Oid, &str)> {
        if let Some(found) = ty.built_in() {
            let schema = ty
                .extension()
                .map_or(Some(PG_CATALOG), |name| self.extension_schema(name));
            return Some((schema?, found.name));
        }
        let object = self.type_object(ty)?;
        let multirange = object.as_type().and_then(UserType::multirange);
        multirange
            .filter(|_| ty.is_multirange())
            .or(Some((object.schema(), object.name())))
    }

    /// The type of any kind with this name in a schema. `_name` is the array of `name`.
    pub fn find_type(&self, schema: Oid, name: &str) -> Option<Oid> {
        let find = |name: &str| {
            let built_in = BUILT_IN
                .iter()
                .find(|found| found.name == name)
                .map(|found| found.oid);
            built_in
                .filter(|ty| self.type_name(*ty).is_some_and(|(own, _)| own == schema))
                .or_else(|| self.type_in(schema, name))
                .or_else(|| self.object(self.relation_in(schema, name)?)?.ty())
        };
        find(name).or_else(|| self.type_descriptor(find(name.strip_prefix('_')?)?)?.array)
    }

    /// The types with this name in all schemas, without arrays.
    pub fn types_named(&self, name: &str) -> Vec<Oid> {
        let mut types = self.contents.search(Search::everywhere(Term::Type, name));
        let relations = self.relations_named(name).into_iter();
        types.extend(relations.filter_map(|oid| self.object(oid)?.ty()));
        types.extend(
            BUILT_IN
                .iter()
                .filter(|found| found.name == name)
                .map(|found| found.oid),
        );
        types
    }

    /// The attributes of a composite type, or the columns of the table or view of a row type.
    pub fn attributes(&self, ty: Oid) -> Option<impl Iterator<Item = &Column>> {
        Some(
            self.type_object(Some(ty).filter(|ty| ty.is_composite())?)?
                .columns(),
        )
    }

    /// The type of the bounds of a range or multirange type.
    pub fn subtype(&self, ty: Oid) -> Option<Oid> {
        Some(self.base_type(self.declared_subtype(ty)?.into()).oid)
    }

    /// The same as it was declared, which may be a domain.
    pub fn declared_subtype(&self, ty: Oid) -> Option<Oid> {
        let is_of_user = ty.0 >= FIRST_OID && (ty.is_range() || ty.is_multirange());
        match is_of_user {
            true => Some(self.type_object(ty)?.as_type()?.as_range()?.subtype),
            false => ty.subtype(),
        }
    }

    /// Whether there is any domain. Without one, nothing needs to look for them.
    pub fn has_domains(&self) -> bool {
        self.contents.last(Term::Group(Group::Domains)).is_some()
    }

    /// The domain with this OID.
    pub fn domain(&self, ty: Oid) -> Option<&Domain> {
        self.object(Some(ty).filter(|ty| ty.0 >= FIRST_OID)?)?
            .as_type()?
            .as_domain()
    }

    /// A table whose one column is `VALUE`, so that a domain's conditions bind like a table's.
    pub fn value_table(&self, of: &UserType) -> Option<Table> {
        let over = of.as_domain()?.over;
        let value = Column {
            collation: self.domain(over.oid).and_then(|found| found.collation.clone()),
            ..Column::new(1, "value".to_owned(), self.base_type(over))
        };
        let mut table = Table::new(Domain::VALUE_TABLE, of.schema, String::new(), of.owner.clone());
        table.columns.push(value);
        Some(table)
    }

    /// The type that values of a domain have, or those of an array of one. Other types stay.
    pub fn base_type(&self, mut ty: Type) -> Type {
        let mut is_array = false;
        while ty.oid.0 >= FIRST_OID {
            let element = self.stored_element(ty.oid);
            let Some(domain) = self.domain(element.unwrap_or(ty.oid)) else {
                break;
            };
            (ty, is_array) = (domain.over, is_array || element.is_some());
        }
        if is_array {
            let array = self.type_descriptor(ty.oid).and_then(|found| found.array);
            ty.oid = array.unwrap_or(ty.oid);
        }
        ty
    }

    /// A column that is declared with a type, which may be a domain.
    pub fn declare_column(&self, id: u32, name: String, declared: Type) -> Column {
        let ty = self.base_type(declared);
        Column {
            domain: Some(declared.oid).filter(|oid| *oid != ty.oid),
            ..Column::new(id, name, ty)
        }
    }

    /// The user-defined types of which the values of a type directly consist.
    pub fn type_parts(&self, ty: Oid) -> Vec<Oid> {
        let mut parts = match self.element_type(ty) {
            Some(element) => vec![element],
            None => Vec::from_iter(self.type_object(ty).into_iter().flat_map(Object::used_types)),
        };
        parts.retain(|part| part.0 >= FIRST_OID);
        parts
    }

    /// Those of these types that are user-defined, and all of which their values consist.
    pub fn nested_types(&self, types: impl IntoIterator<Item = Oid>) -> BTreeSet<Oid> {
        let mut pending: Vec<Oid> = types.into_iter().filter(|ty| ty.0 >= FIRST_OID).collect();
        let mut found = BTreeSet::new();
        while let Some(ty) = pending.pop() {
            if found.insert(ty) {
                pending.extend(self.type_parts(ty));
            }
        }
        found
    }

    /// Whether neither a type nor any of its parts lacks comparisons.
    pub fn has_order(&self, ty: Oid) -> bool {
        let nested = self.nested_types([ty]).into_iter();
        let attributes = nested.filter_map(|ty| self.attributes(ty)).flatten();
        let mut types = attributes.map(|column| column.ty.oid).chain([ty]);
        let lacks = |ty: Oid| {
            matches!(
                ty,
                Oid::JSON | Oid::JSONPATH | Oid::VOID | Oid::XML | Oid::LQUERY | Oid::LTXTQUERY
            ) || ty.is_geometric()
        };
        !types.any(|ty| lacks(ty.element().unwrap_or(ty)))
    }

    /// The wanted attributes at any depth of a composite type, or of an array of one.
    pub fn nested_fields(
        &self,
        ty: Oid,
        is_wanted: &dyn Fn(&Column) -> bool,
    ) -> SqlResult<Vec<(FieldPath, &Column)>> {
        let has_wanted = |ty: Oid| {
            let nested = self.nested_types([ty]).into_iter();
            nested
                .filter_map(|ty| self.attributes(ty))
                .flatten()
                .any(is_wanted)
        };
        let mut found = Vec::new();
        let mut pending = Vec::from_iter(has_wanted(ty).then(|| (FieldPath::new(), ty)));
        let mut count = 0;
        while let Some((outer, ty)) = pending.pop() {
            let attributes = self.attributes(ty.element().unwrap_or(ty));
            for (position, attribute) in attributes.into_iter().flatten().enumerate() {
                let path = [&outer[..], &[position]].concat();
                if is_wanted(attribute) {
                    found.push((path, attribute));
                } else if has_wanted(attribute.ty.oid) {
                    pending.push((path, attribute.ty.oid));
                }
                count += 1;
            }
            if count > MAX_NESTED_FIELDS {
                let what = format!("a key can have at most {MAX_NESTED_FIELDS} nested fields");
                return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what)
                    .hint("Sort or index by some of its fields."));
            }
        }
        Ok(found)
    }

    /// A composite type within these types whose values had other fields in an earlier catalog.
    pub fn reshaped_since(&self, earlier: &Self, types: impl IntoIterator<Item = Oid>) -> Option<Oid> {
        let layout = |catalog: &Self, ty: Oid| -> Option<Vec<(u32, Oid)>> {
            let attributes = catalog.attributes(ty)?;
            Some(attributes.map(|column| (column.id, column.ty.oid)).collect())
        };
        let mut nested = earlier.nested_types(types).into_iter();
        nested.find(|ty| layout(self, *ty) != layout(earlier, *ty))
    }

    /// The columns of tables whose values contain values of a type.
    pub fn columns_holding(&self, ty: Oid) -> impl Iterator<Item = (&Table, &Column)> {
        let holder = self.type_object(ty).map_or(ty, Object::oid);
        let columns = self
            .possibly_dependent_tables(holder)
            .flat_map(|table| table.visible().map(move |column| (table, column)));
        columns.filter(move |(_, column)| self.nested_types([column.declared().oid]).contains(&ty))
    }

    /// Whether a column, an attribute, a domain or a routine has the row type of a relation, or
    /// arrays of it.
    pub fn is_used_as_type(&self, object: Oid) -> bool {
        self.contents.last(Term::UsesType(object)).is_some()
    }
}
